"""
Step 1: commands and answers in place of one value. Run "python -m store.step1_commands A".

The value of each link is the whole store, as JSON. A server applies a command to the store of the
last link, and proposes the outcome. If another link wins, it applies the command to that one.
"""

import json
import re
from typing import Any

if not __package__:
    raise SystemExit("Run this in the example's folder: python -m store.step1_commands A")

from composable_paxos import PeerID
from replicated_value import BaseReplicatedValue, Link, Propose
from store.messages import Answer, Command
from store.running import run

Store = dict[str, Any]  # Such as {"values": {"apples": "3"}, "tag": "5f0c9e21b7a4"}.

VALUES_BYTES_MAX = 4000  # A link must fit into a datagram of 8,192 bytes. Step 2 needs the rest.
INTEGER = re.compile("-?[0-9]{1,18}")


class Commands(BaseReplicatedValue):
    """Puts writes into the chain, and answers reads from this server's copy."""

    def start(self) -> None:
        """Begin with no clients: those that waited before a crash get no answer."""
        self.pending: dict[str, tuple[PeerID, Command]] = {}  # Who has asked for what, by tag.
        super().start()

    def local_copy(self) -> Store:
        """Return a fresh copy of the store in the last link that this server knows."""
        store: Store = json.loads(self.state.last_link.value or '{"values": {}}')
        return store

    def receive_command(self, sender: PeerID, message: Command) -> None:
        """Answer a read at once, and queue a write."""
        if message.verb == "get":
            self.send(sender, self.apply(self.local_copy(), message))
        else:
            self.queue(sender, message)

    def receive_propose(self, sender: PeerID, message: Propose) -> None:
        """Refuse a bare value, which would replace the whole store."""
        self.host.log(f"refused {message.value!r}: the store takes only commands")

    def queue(self, client: PeerID, command: Command) -> None:
        """Let *command* wait for a link, under a random tag that marks this link as its own."""
        # Without tags, two servers that each add 1 would propose equal links. Both would take the
        # chosen one for theirs, and one addition would be lost.
        tag = self.host.random.randbytes(6).hex()
        self.pending[tag] = client, command
        super().receive_propose(client, Propose(tag))
        if tag not in self.waiting:
            del self.pending[tag]
            reason = f"{self.uid} is too busy, or holds no lease"
            if self.state.last_link.master not in (None, self.uid):
                reason = f"the newest link names {self.state.last_link.master} as master"
            self.send(client, Answer(reason, "refused"))

    def link_for(self, value: str) -> Link:
        """Return the link that holds the store after the command with the tag *value*."""
        _, command = self.pending[value]
        store = self.local_copy()
        self.apply(store, command)
        return super().link_for(json.dumps(store | {"tag": value}))

    def advance(self, number: int, link: Link) -> None:
        """Answer the client whose command is in *link*, and any whose command was given up."""
        before = self.local_copy()
        super().advance(number, link)
        for tag in sorted(self.pending.keys() - self.waiting):
            client, command = self.pending.pop(tag)
            if tag == self.local_copy().get("tag"):
                self.send(client, self.apply(before, command))
            else:
                self.send(client, Answer(f"{self.uid} has lost track of the command", "unknown"))

    def apply(self, store: Store, command: Command) -> Answer:
        """Change *store* as *command* says. Equal arguments must always give equal results."""
        values, key = dict(store["values"]), command.key
        match command.verb:
            case "get":
                return Answer(values.get(key, ""))
            case "set":
                values[key] = command.value
            case "delete":
                values.pop(key, None)
            case "add":
                terms = values.get(key, "0"), command.value
                if not all(map(INTEGER.fullmatch, terms)):
                    return Answer("add needs integers of at most 18 digits", "refused")
                values[key] = str(sum(map(int, terms)))
        if len(json.dumps(json.dumps(values))) > VALUES_BYTES_MAX:  # A message encodes it again.
            return Answer("the store would not fit into a datagram", "refused")
        store["values"] = values
        return Answer(values[key] if command.verb == "add" else "OK")


if __name__ == "__main__":
    run(Commands)
