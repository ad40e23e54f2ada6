"""Chooses random events and faults for the teaching example's servers, favouring risky timing."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from composable_paxos import Accept, Accepted, Promise
from multipaxos.instruments.example.cluster import ExampleCluster
from multipaxos.instruments.example.refinement import SentMessage


class NemesisAction(NamedTuple):
    """
    The next event at the server *uid*, or at all servers if *uid* is empty.

    A message that no action delivers is lost. A delivery identifies its message by sender, class,
    and the number of later such messages, so that it stays valid if earlier actions are removed.
    """

    verb: str
    uid: str
    argument: Any = None


class Nemesis:
    """Controls the network, clocks and clients of a *cluster*, with a random mix of faults."""

    def __init__(self, cluster: ExampleCluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        choose = random.choice
        self._weights = {
            "deliver": 30,
            "fire": choose([0.5, 2]),  # A timer expires.
            "propose": choose([1, 3]),
            "restart": choose([0, 0.3, 1.5]),
            "wait": 0.3,
            "isolate": choose([0.2, 1]),
            "block": choose([0, 0, 2]),
        }
        self._loss_chance = choose([0, 0.1, 0.3])
        self._isolate_proposer_chance = choose([0, 0.3, 0.7])
        self._undelivered: list[SentMessage] = []
        self._messages_seen = 0
        self._isolated_server = ""
        self._blocked_message_type: type | None = None
        """Messages of this class are held back."""

    def actions(self, count: int) -> Iterator[NemesisAction]:
        """Choose *count* times what happens next, from the current state, and yield the actions."""
        choose = self.random.choice
        uids = list(self.cluster.hosts)
        for _ in range(count):
            (verb,) = self.random.choices([*self._weights], [*self._weights.values()])
            if verb == "deliver":
                if delivery := self._choose_delivery():
                    yield delivery
                    continue
                verb = choose(["fire", "fire", "propose", "isolate", "block"])
            if verb == "fire" and (timers := self.cluster.timers()):
                candidates = choose([timers[:1], timers])  # Favour the timer that is due first.
                _, uid, name = choose(candidates)
                yield NemesisAction(verb, uid, name)
            elif verb == "isolate":
                self._isolate(choose(["", *uids, *self.cluster.masters()]))
            elif verb == "block":
                self._blocked_message_type = choose([None, None, Promise, Accept, Accepted])
            elif verb in ("propose", "restart"):
                yield NemesisAction(verb, choose(uids + self.cluster.masters() * 3))
            else:
                yield NemesisAction("wait", "", 3 * self.random.random())
        if not self.random.randrange(5):
            elects_master = choose([False, True])
            yield NemesisAction("restart", "", elects_master)

    def _isolate(self, uid: str) -> None:
        if self.random.randrange(3):  # Usually drop what the previous partition held back.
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
            is_background = getattr(sent.message, "is_routine", False)
            loss = 0.8 if is_background else self._loss_chance
            (copies,) = random.choices([0, 1, 2], [loss, 1 - loss, 0.05])
            self._undelivered += [sent] * copies
        self._messages_seen = len(self.cluster.sent)
        deliverable = [
            sent
            for sent in self._not_partitioned(self._undelivered)
            if type(sent.translated) is not self._blocked_message_type
        ]
        if not deliverable:
            return None
        window = random.choice([4, 4, 40])  # Favour recent messages.
        sent = random.choice(deliverable[-window:])
        self._undelivered.remove(sent)
        if isinstance(sent.translated, Accept) and random.random() < self._isolate_proposer_chance:
            self._isolate(sent.sender)  # Paxos is at its hardest when only some have voted.
        message_type = type(sent.message)
        same_kind = self.cluster.sent_by_route_and_type[sent.sender, sent.receiver, message_type]
        later_count = next(
            count for count, other in enumerate(reversed(same_kind)) if other is sent
        )
        return NemesisAction("deliver", sent.receiver, (sent.sender, message_type, later_count))
