"""Sends one command, once, and prints the answer: "python -m store.client A set apples 3"."""

import argparse
import socket
import sys

if not __package__:
    raise SystemExit("Run this in the example's folder: python -m store.client A get apples")

import msgspec

from messenger import ADDRESSES, encode
from store.messages import Answer, Command

WAIT_SECONDS = 5


def ask(uid: str, command: Command) -> Answer:
    """Send *command* to the server *uid*, and wait for its answer."""
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(WAIT_SECONDS)
        udp.sendto(encode(0, command), ADDRESSES[uid])
        try:
            datagram = udp.recv(8192)
        except OSError:
            return Answer(f"no answer from {uid}. Is it running, and a majority too?", "unknown")
    _instance, _kind, answer = msgspec.json.decode(datagram, type=tuple[int, str, Answer])
    return answer


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Send one command to the store.")
    parser.add_argument("uid", choices=ADDRESSES)
    parser.add_argument("verb", choices=["get", "set", "add", "delete"])
    parser.add_argument("key")
    parser.add_argument("value", nargs="?")
    parser.add_argument("--id", default="", help="your name and this write's number, as in ann/1")
    given = parser.parse_args()
    if (given.value is not None) != (given.verb in ("set", "add")):
        parser.error("set and add take a key and a value; get and delete take only a key")
    try:
        answer = ask(given.uid, Command(given.verb, given.key, given.value or "", given.id))
    except (OSError, OverflowError, ValueError) as error:
        sys.exit(f"Nothing was sent: {error}.")
    if answer.status != "ok":
        sys.exit(f"{answer.status}: {answer.text}")
    print(answer.text.encode(sys.stdout.encoding, "backslashreplace").decode(sys.stdout.encoding))
