"""The strategies, put together. "python server.py [--master] A" runs one server."""

import argparse

import config
from master_strategy import MasterStrategy
from messenger import Messenger
from resolution_strategy import ResolutionStrategy
from sync_strategy import SyncStrategy


class Server(ResolutionStrategy, SyncStrategy):
    """Any server may propose, and each link takes two round trips."""


class MasterServer(Server, MasterStrategy):
    """One server proposes, and each link takes one round trip."""


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run one server until Ctrl+C.")
    parser.add_argument("uid", choices=config.PEERS)
    parser.add_argument("--master", action="store_true", help="elect a master; use on all or none")
    parser.add_argument("--verbose", action="store_true", help="show syncs, renewals and repeats")
    arguments = parser.parse_args()
    messenger = Messenger(arguments.uid, is_verbose=arguments.verbose)
    messenger.run(MasterServer if arguments.master else Server)
