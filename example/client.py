"""A client that waits for no answer. "python client.py A hello" asks A to set the value."""

import argparse
import socket
import sys

import config
from messenger import ADDRESSES, encode
from replicated_value import Propose

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Propose a new value.")
    parser.add_argument("uid", choices=config.PEERS)
    parser.add_argument("value")
    arguments = parser.parse_args()
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            udp.sendto(encode(0, Propose(arguments.value)), ADDRESSES[arguments.uid])
        except (OSError, OverflowError, ValueError) as error:
            sys.exit(f"Nothing was sent: {error}.")
        print(f"Sent. If {arguments.uid} is running, its terminal shows what happens next.")
