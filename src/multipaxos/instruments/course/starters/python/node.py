"""The plumbing between your server and ``multipaxos attack``. You need not change it."""

import json
import random
import sys
from typing import Any

Body = dict[str, Any]


class Node:
    """
    One server. Keep all state in this object: a crash replaces it with a new one.

    A message of the type "prepare" calls ``on_prepare(sender, body)``, and so on. *name* is this
    server's name, *nodes* lists all servers including it, and *now* is its clock, in seconds.
    """

    name: str
    nodes: list[str]
    now: float

    def on_start(self, disk: Body) -> None:
        """Set up the state. *disk* holds what this server has saved; at first it is empty."""

    def on_timer(self, name: str) -> None:
        """React to the timer *name*."""

    def send(self, receiver: str, body: Body) -> None:
        """Send *body*, which needs a "type". It travels as JSON, so a tuple arrives as a list."""
        if not isinstance(receiver, str):
            raise TypeError(f'The receiver must be a name such as "n2", not {receiver!r}.')
        if "type" not in body:
            raise TypeError(f'A message must be a dictionary with a "type", not {body!r}.')
        message = {"src": self.name, "dest": receiver, "body": body}
        try:
            line = json.dumps(message, allow_nan=False)
        except (TypeError, ValueError) as error:
            # A traceback through the module json would crowd out the line that has the mistake.
            raise TypeError(f"JSON cannot hold {body!r}: {error}.") from None
        _output.write(line + "\n")

    def broadcast(self, body: Body) -> None:
        """Send *body* to every server, including this one."""
        for receiver in self.nodes:
            self.send(receiver, body)

    def reply(self, client: str, request: Body, body: Body) -> None:
        """Answer the *request* of *client* with *body*."""
        self.send(client, {**body, "in_reply_to": request["msg_id"]})

    def decided(self, slot: int, value: Any) -> None:
        """Report that *slot* holds *value*. Slots count from 1."""
        self.send("attack", {"type": "decided", "slot": slot, "value": value})

    def set_timer(self, name: str, seconds: float) -> None:
        """Call ``on_timer(name)`` once, in *seconds* or later. Replace a timer of that name."""
        self.send("attack", {"type": "set_timer", "name": name, "seconds": seconds})

    def cancel_timer(self, name: str) -> None:
        """Cancel the timer *name*, if it is set."""
        self.send("attack", {"type": "cancel_timer", "name": name})

    def save(self, key: str, value: Any) -> None:
        """Write *value* to the disk as JSON, under *key*. It is there before the next line runs."""
        self.send("attack", {"type": "save", "key": key, "value": value})

    def show(self, **state: Any) -> None:
        """Show *state* in the picture of the run."""
        self.send("attack", {"type": "show", "state": state})


_output = sys.stdout


def run(server_class: type[Node]) -> None:
    """Hand each line of the input to a server of *server_class*."""
    sys.stdout = sys.stderr  # What you print goes into the picture of the run.
    server = server_class()
    for line in sys.stdin.buffer:
        message = json.loads(line)
        sender, body = message["src"], message["body"]
        if body["type"] == "init":
            server = server_class()
            server.name, server.nodes = body["node_id"], body["node_ids"]
            server.reply(sender, body, {"type": "init_ok", "lockstep": True, "reusable": True})
        else:
            _handle(server, sender, body, message["now"])
        sys.stderr.flush()
        _output.flush()


def _handle(server: Node, sender: str, body: Body, now: float) -> None:
    server.now = now
    if sender != "attack":
        _handle_message(server, sender, body)
    elif body["type"] == "start":
        random.seed(body["seed"])  # So the module random is safe to use.
        server.on_start(body["disk"])
    else:
        server.on_timer(body["name"])
    server.send("attack", {"type": "done"})


def _handle_message(server: Node, sender: str, body: Body) -> None:
    name = f"on_{body['type']}"
    if not hasattr(server, name):
        raise AttributeError(f"Your server has no method {name}.")
    result = getattr(server, name)(sender, body)
    if isinstance(result, dict) and "type" in result:
        sys.stderr.write(f"{name} returned a message. To send it, call send or reply.\n")
