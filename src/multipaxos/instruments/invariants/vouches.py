"""Remembers the vouches and promises of a run, to find the vouches that confirm a read."""

from collections import defaultdict
from collections.abc import Hashable

from multipaxos.chain.messages import Vouch
from multipaxos.instruments.invariants.specification import rules


class VouchRecords:
    """Maps ``Vouch`` messages to the specification's vouches, which also have a time."""

    def __init__(self) -> None:
        self._sent: dict[Hashable, rules.Vouch] = {}
        self._delivered: dict[rules.Run, dict[tuple[rules.Server, str, int], rules.Vouch]] = {}
        """For each receiving process, the newest vouch by its sender, life and first link."""
        self._promises = defaultdict[tuple[rules.Server, str], list[tuple[float, rules.Link]]](list)
        """When each incarnation has promised, and behind which link."""

    def record_promise(self, server: rules.Server, parent: rules.Link, now: float) -> None:
        """Note a promise in the instance behind *parent*."""
        self._promises[server, server.life].append((now, parent))

    def promised_in(self, server: rules.Server, *, before: float) -> rules.Link | None:
        """Return the link behind which *server* had made its newest promise *before* that time."""
        promises = reversed(self._promises[server, server.life])
        return next((parent for at, parent in promises if at < before), None)

    def record_send(self, sender: rules.Server, message: Vouch, vouch: rules.Vouch) -> None:
        """Note that *message* stands for *vouch*."""
        self._sent[_key(sender, message)] = vouch

    def record_delivery(self, receiver: rules.Server, sender: rules.Server, message: Vouch) -> None:
        """Note that *message* has arrived, unless it was never seen to leave."""
        vouch = self._sent.get(_key(sender, message))
        if vouch is not None:
            newest = self._delivered.setdefault(receiver.run, {})
            statement = sender, vouch.life, vouch.since
            if newest.get(statement, vouch).at <= vouch.at:
                newest[statement] = vouch

    def delivered_to(self, receiver: rules.Server) -> list[tuple[rules.Server, rules.Vouch]]:
        """Return the vouches that the process of *receiver* has got, oldest first."""
        newest = self._delivered.get(receiver.run, {})
        vouches = ((sender, vouch) for (sender, _, _), vouch in newest.items())
        return sorted(vouches, key=lambda pair: pair[1].at)


def _key(sender: rules.Server, message: Vouch) -> Hashable:
    """Return what identifies *message* in a trace too, where long commands are shortened."""
    request_ids = tuple(update.request_id for update in message.reads)
    return sender, message.birth, message.no_promise_since, message.round_id, request_ids
