"""
What a server counts and measures, in Prometheus' terms; docs/reference/metrics.md lists all of it.

Every server has a registry of its own: a process may hold several.
"""

from collections.abc import Callable, Collection, Mapping
from itertools import product

from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.exposition import choose_encoder

from multipaxos.chain.events import Event, EventKind, Reason
from multipaxos.chain.links import (
    Chosen,
    Outcome,
    Refused,
    RequestID,
    Unknown,
)
from multipaxos.chain.messages import Envelope
from multipaxos.composition import MESSAGES
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, StateMachine

COUNTED = {
    EventKind.RESOLVED: (
        "links_resolved",
        "Links that this server learned by counting acceptances.",
    ),
    EventKind.LEARNED: ("links_learned", "Links that this server learned from another one."),
    EventKind.CAUGHT_UP: (
        "catch_ups",
        "Times that the server skipped links by loading a snapshot.",
    ),
    EventKind.ROUND_LOST: (
        "rounds_lost",
        "The server's own rounds that lost to a higher proposal.",
    ),
    EventKind.TAKEOVER: (
        "takeovers",
        "Rounds that the server started because a proposer was silent.",
    ),
    EventKind.FORWARDED: ("requests_forwarded", "Requests forwarded to the master."),
}
"""The counter for each kind of protocol event."""
REFUSED = "Messages that the protocol ignored, by reason."
SENT = "Messages to other servers, by type."
RECEIVED = "Messages from other servers, by type."
REQUESTS = "Finished requests of clients, by command and outcome."
REQUEST_SECONDS = (
    "Time from a client's request to its answer, for chosen ones; a batch counts once."
)
SAVE_SECONDS = "Time to make the state durable."

OUTCOMES = {Chosen: "chosen", Refused: "refused", Unknown: "unknown"}
SAVE_BUCKETS = (1e-4, 2.5e-4, 5e-4, 1e-3, 2.5e-3, 5e-3, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
REQUEST_BUCKETS = (*SAVE_BUCKETS[1:], 5.0, 10.0)


class Metrics:
    """
    Counts what a driver and a client port do, as an observer of both.

    State: the counts, in *registry*; and when each pending request arrived.
    """

    def __init__(self, *, seconds: Callable[[], float], machine: StateMachine) -> None:
        """Begin at zero; *seconds* is the server's clock, *machine* knows its commands."""
        self.registry = CollectorRegistry()
        self._seconds = seconds
        self._machine = machine
        self._called: dict[RequestID, list[float]] = {}
        self._happened = {kind: self._counter(*counted) for kind, counted in COUNTED.items()}
        reasons: dict[object, str] = {reason: reason.value for reason in Reason}
        self._refused = _each(self._counter("messages_refused", REFUSED, "reason"), reasons)
        self._sent = _ByType(self._counter("messages_sent", SENT, "type"))
        self._received = _ByType(self._counter("messages_received", RECEIVED, "type"))
        self._requests = self._counter("requests", REQUESTS, "command", "outcome")
        # Labels that clients could invent would let them fill the memory.
        self._ended = {
            labels: self._requests.labels(*labels)
            for labels in product((*machine.forms, "other"), OUTCOMES.values())
        }
        requests = self._histogram("request", REQUEST_SECONDS, REQUEST_BUCKETS, "kind")
        self._read_seconds, self._write_seconds = requests.labels("read"), requests.labels("write")
        self.save_seconds = self._histogram("save", SAVE_SECONDS, SAVE_BUCKETS)

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return all metrics as text, and the content type, chosen by the *accept* header."""
        try:
            encode, content_type = choose_encoder(accept)
        except (TypeError, ValueError):  # The requested version is not a number.
            encode, content_type = choose_encoder("")
        return encode(self.registry), content_type

    # -- the driver --------------------------------------------------------------------------------

    def sent(self, envelope: Envelope) -> None:
        """Count a message."""
        self._sent[type(envelope.message)].inc()

    def delivered(self, envelope: Envelope) -> None:
        """Count a message."""
        self._received[type(envelope.message)].inc()

    def happened(self, event: Event) -> None:
        """Count a protocol event."""
        if event.kind is EventKind.REFUSED:
            self._refused[event.details["reason"]].inc()
        elif event.kind in self._happened:
            self._happened[event.kind].inc()

    # -- clients -----------------------------------------------------------------------------------

    def called(self, request_id: RequestID, command: Command) -> None:  # noqa: ARG002 - an observer
        """Record when the request arrived; a retry may arrive while it is pending."""
        self._called.setdefault(request_id, []).append(self._seconds())

    def returned(self, request_id: RequestID, command: Command, outcome: Outcome) -> None:
        """Count and measure the request."""
        calls = self._called[request_id]
        seconds = self._seconds() - calls.pop(0)
        if not calls:
            del self._called[request_id]
        self.served(commands_of(command), type(outcome), seconds)

    def served(self, commands: Collection[Command], kind: type[Outcome], seconds: float) -> None:
        """Count *commands* that ended together; measure their time once, if they were chosen."""
        ended = OUTCOMES[kind]
        names = [command[0] for command in commands]
        for name in set(names):
            self._ended.get((name, ended), self._ended["other", ended]).inc(names.count(name))
        if kind is Chosen:
            is_read = all(map(self._machine.is_read, commands))
            (self._read_seconds if is_read else self._write_seconds).observe(seconds)

    # -- own affairs -------------------------------------------------------------------------------

    def _counter(self, name: str, text: str, *labels: str) -> Counter:
        return Counter(f"multipaxos_{name}", text, labels, registry=self.registry)

    def _histogram(
        self, what: str, text: str, buckets: tuple[float, ...], *labels: str
    ) -> Histogram:
        name = f"multipaxos_{what}_seconds"
        return Histogram(name, text, labels, buckets=buckets, registry=self.registry)


class _ByType(dict[type, Counter]):
    """A counter for each class of message. A user's own gets one when it first appears."""

    def __init__(self, counter: Counter) -> None:
        super().__init__({kind: counter.labels(name) for name, kind in MESSAGES.items()})
        self._counter = counter

    def __missing__(self, kind: type) -> Counter:
        return self.setdefault(kind, self._counter.labels(kind.__name__))


def _each(counter: Counter, labels: Mapping[object, str]) -> dict[object, Counter]:
    """Return a counter for each of *labels*, so that unused ones are shown as zero."""
    return {value: counter.labels(label) for value, label in labels.items()}
