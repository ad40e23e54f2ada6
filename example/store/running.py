"""Puts a step first in line, before the example's strategies, and runs the server."""

import argparse

import config
from messenger import Messenger
from server import MasterServer, Server


def run(step: type) -> None:
    """Run a server with the mixin *step*. It takes the same arguments as server.py."""
    parser = argparse.ArgumentParser(description="Run one server of the store until Ctrl+C.")
    parser.add_argument("uid", choices=config.PEERS)
    parser.add_argument("--master", action="store_true", help="elect a master; use on all or none")
    parser.add_argument("--verbose", action="store_true", help="show syncs, renewals and repeats")
    arguments = parser.parse_args()
    bases = step, MasterServer if arguments.master else Server
    Messenger(arguments.uid, is_verbose=arguments.verbose).run(type("StoreServer", bases, {}))
