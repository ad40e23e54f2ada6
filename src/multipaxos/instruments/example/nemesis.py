"""Chooses at random what happens next to the example's servers, with a taste for bad moments."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from composable_paxos import Accept, Accepted, Promise
from multipaxos.instruments.example.cluster import ExampleCluster
from multipaxos.instruments.example.refinement import SentMessage


class NemesisAction(NamedTuple):
    """
    What happens next to the server *uid*, or to all. A message that no move delivers is lost.

    A delivery names the message's sender and class, and how many later ones of that sort there
    are. So it still makes sense when earlier moves are left out.
    """

    verb: str
    uid: str
    argument: Any = None


class Nemesis:
    """Plays the network, the clocks and the clients of a *cluster*, with its own mix of faults."""

    def __init__(self, cluster: ExampleCluster, random: Random) -> None:
        self.cluster, self.random, choose = cluster, random, random.choice
        self._weights = {"deliver": 30, "fire": choose([0.5, 2]), "propose": choose([1, 3])}
        self._weights |= {"restart": choose([0, 0.3, 1.5]), "wait": 0.3}
        self._weights |= {"cut": choose([0.2, 1]), "jam": choose([0, 0, 2])}
        self._loss_chance = choose([0, 0.1, 0.3])
        self._isolate_proposer_chance = choose([0, 0.3, 0.7])
        self._undelivered: list[SentMessage] = []
        self._messages_seen = 0
        self._isolated_server = ""
        self._blocked_message_type: type | None = None  # It holds back all messages of this class.

    def actions(self, count: int) -> Iterator[NemesisAction]:
        """Yield up to *count* moves, each of which suits the cluster as it is by then."""
        choose, uids = self.random.choice, list(self.cluster.hosts)
        for _ in range(count):
            (verb,) = self.random.choices([*self._weights], [*self._weights.values()])
            if verb == "deliver" and (delivery := self._choose_delivery()):
                yield delivery
                continue
            verb = choose(["fire", "fire", "propose", "cut", "jam"]) if verb == "deliver" else verb
            if verb == "fire" and (timers := self.cluster.timers()):
                yield NemesisAction(verb, *choose(choose([timers[:1], timers]))[1:])
            elif verb == "cut":
                self._isolate(choose(["", *uids, *self.cluster.masters()]))
            elif verb == "jam":
                self._blocked_message_type = choose([None, None, Promise, Accept, Accepted])
            elif verb in ("propose", "restart"):
                yield NemesisAction(verb, choose(uids + self.cluster.masters() * 3))
            else:
                yield NemesisAction("wait", "", 3 * self.random.random())
        if not self.random.randrange(5):
            yield NemesisAction("restart", "", choose([False, True]))

    def _isolate(self, uid: str) -> None:
        if self.random.randrange(3):  # Mostly, what the last cut has held back is lost.
            self._undelivered = self._not_partitioned(self._undelivered)
        self._isolated_server = uid

    def _not_partitioned(self, messages: list[SentMessage]) -> list[SentMessage]:
        isolated = self._isolated_server
        return [
            sent for sent in messages if (sent.sender == isolated) == (sent.receiver == isolated)
        ]

    def _choose_delivery(self) -> NemesisAction | None:
        random = self.random
        for sent in self.cluster.sent[self._messages_seen :]:
            loss = 0.8 if getattr(sent.message, "is_routine", False) else self._loss_chance
            self._undelivered += [sent] * random.choices([0, 1, 2], [loss, 1 - loss, 0.05])[0]
        self._messages_seen = len(self.cluster.sent)
        deliverable = [
            sent
            for sent in self._not_partitioned(self._undelivered)
            if type(sent.message) is not self._blocked_message_type
        ]
        if not deliverable:
            return None
        self._undelivered.remove(sent := random.choice(deliverable[-random.choice([4, 4, 40]) :]))
        if isinstance(sent.message, Accept) and random.random() < self._isolate_proposer_chance:
            self._isolate(sent.sender)  # Paxos is at its hardest when only some have voted.
        same_kind = self.cluster.sent_by_route_and_type[
            sent.sender, sent.receiver, type(sent.message)
        ]
        later_count = next(
            count for count, other in enumerate(reversed(same_kind)) if other is sent
        )
        return NemesisAction(
            "deliver", sent.receiver, (sent.sender, type(sent.message), later_count)
        )
