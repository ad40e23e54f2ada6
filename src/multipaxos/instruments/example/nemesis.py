"""Chooses at random what happens next to the example's servers, with a taste for bad moments."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from composable_paxos import Accept, Accepted, Promise
from multipaxos.instruments.example.cluster import Cluster
from multipaxos.instruments.example.steps import Sent


class Move(NamedTuple):
    """
    What happens next to the server *uid*, or to all. A message that no move delivers is lost.

    A delivery names the message's sender and class, and how many later ones of that sort there
    are. So it still makes sense when earlier moves are left out.
    """

    verb: str
    uid: str
    what: Any = None


class Nemesis:
    """Plays the network, the clocks and the clients of a *cluster*, with its own mix of faults."""

    def __init__(self, cluster: Cluster, random: Random) -> None:
        self.cluster, self.random, choose = cluster, random, random.choice
        self._weights = {"deliver": 30, "fire": choose([0.5, 2]), "propose": choose([1, 3])}
        self._weights |= {"restart": choose([0, 0.3, 1.5]), "wait": 0.3}
        self._weights |= {"cut": choose([0.2, 1]), "jam": choose([0, 0, 2])}
        self._loss = choose([0, 0.1, 0.3])
        self._interruption = choose([0, 0.3, 0.7])
        self._held: list[Sent] = []
        self._seen = 0
        self._cut_off = ""
        self._jammed: type | None = None  # It holds back all messages of this class.

    def moves(self, count: int) -> Iterator[Move]:
        """Yield up to *count* moves, each of which suits the cluster as it is by then."""
        choose, uids = self.random.choice, list(self.cluster.hosts)
        for _ in range(count):
            (verb,) = self.random.choices([*self._weights], [*self._weights.values()])
            if verb == "deliver" and (delivery := self._delivery()):
                yield delivery
                continue
            verb = choose(["fire", "fire", "propose", "cut", "jam"]) if verb == "deliver" else verb
            if verb == "fire" and (timers := self.cluster.timers()):
                yield Move(verb, *choose(choose([timers[:1], timers]))[1:])
            elif verb == "cut":
                self._cut(choose(["", *uids, *self.cluster.masters()]))
            elif verb == "jam":
                self._jammed = choose([None, None, Promise, Accept, Accepted])
            elif verb in ("propose", "restart"):
                yield Move(verb, choose(uids + self.cluster.masters() * 3))
            else:
                yield Move("wait", "", 3 * self.random.random())
        if not self.random.randrange(5):
            yield Move("restart", "", choose([False, True]))

    def _cut(self, uid: str) -> None:
        if self.random.randrange(3):  # Mostly, what the last cut has held back is lost.
            self._held = self._free(self._held)
        self._cut_off = uid

    def _free(self, messages: list[Sent]) -> list[Sent]:
        cut_off = self._cut_off
        return [sent for sent in messages if (sent.sender == cut_off) == (sent.receiver == cut_off)]

    def _delivery(self) -> Move | None:
        random = self.random
        for sent in self.cluster.sent[self._seen :]:
            loss = 0.8 if getattr(sent.message, "is_routine", False) else self._loss
            self._held += [sent] * random.choices([0, 1, 2], [loss, 1 - loss, 0.05])[0]
        self._seen = len(self.cluster.sent)
        free = [sent for sent in self._free(self._held) if type(sent.message) is not self._jammed]
        if not free:
            return None
        self._held.remove(sent := random.choice(free[-random.choice([4, 4, 40]) :]))
        if isinstance(sent.message, Accept) and random.random() < self._interruption:
            self._cut(sent.sender)  # Paxos is at its hardest when only some have voted.
        alike = self.cluster.sent_alike[sent.sender, sent.receiver, type(sent.message)]
        later = next(count for count, each in enumerate(reversed(alike)) if each is sent)
        return Move("deliver", sent.receiver, (sent.sender, type(sent.message), later))
