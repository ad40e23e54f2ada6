"""Trace events, and the observer that records them as a server's driver works."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from typing_extensions import override

from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.chain.messages import Envelope
from multipaxos.machines.state_machine import Command
from multipaxos.trace.plain import plain

VERSION = 3
"""The schema version, incremented for every change that affects readers."""

TIME_DECIMALS = 6
"""Times are written to the microsecond."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceEvent:
    """
    An event of some *kind* on *server*, at *seconds* on its clock.

    The *fields* depend on the kind, and are JSON values, to which ``plain`` converts any object.
    """

    seconds: float
    server: str
    kind: str
    fields: Mapping[str, Any]


class Sink(Protocol):
    """Where trace events go."""

    def write(self, event: TraceEvent) -> None:
        """Record *event*. Never raises: a trace must not change the run."""

    def close(self) -> None:
        """Flush and close the sink."""


class TraceObserver:
    """Writes everything that the driver of *server* does to *sinks*, as timestamped events."""

    def __init__(
        self,
        server: str,
        seconds: Callable[[], float],
        sinks: Sequence[Sink],
        *,
        began: Callable[[], float] | None = None,
        instant: Callable[[float], float] = lambda reading: reading,
    ) -> None:
        """
        Write to *sinks*, in this order; *seconds* returns the current trace time.

        *began* returns when the current event began on the server's own clock; its timers count
        from then. *instant* converts a reading of that clock to trace time.
        """
        self.server = server
        self.seconds = seconds
        self.sinks = tuple(sinks)
        self.began = began or seconds
        self._to_trace_time = instant
        self._lease: Event | None = None
        """The event that began this server's current lease."""
        self._running_timers: dict[Timer, tuple[float, float]] = {}
        """Each running timer's start in trace time, and its deadline on the server's clock."""

    def record(self, kind: str, fields: Mapping[str, object], at: float | None = None) -> None:
        """
        Write one event of *kind* with *fields*, which may hold the protocol's own values.

        *at* is the time of the event, by default now.
        """
        if at is None:
            at = self.seconds()
        event = TraceEvent(
            seconds=at,
            server=self.server,
            kind=kind,
            fields={name: plain(value) for name, value in fields.items()},
        )
        for sink in self.sinks:
            sink.write(event)

    # -- the process -------------------------------------------------------------------------------

    def header(
        self,
        engine: str,
        *,
        cluster: str,
        servers: Sequence[str],
        clock: str,
        about: Mapping[str, object],
    ) -> None:
        """Record ``trace``, the run's header. *engine* names its source, such as a real server."""
        self.record(
            "trace",
            {
                "version": VERSION,
                "engine": engine,
                "cluster": cluster,
                "servers": servers,
                "clock": clock,
                "about": about,
            },
        )

    def started(self, *, memory: bool) -> None:
        """Record ``started``; *memory* is true if the server has a saved state."""
        self._running_timers.clear()
        self.record("started", {"memory": memory})

    def stopped(self) -> None:
        """Record ``stopped``: the process was asked to stop."""
        self.record("stopped", {})

    def halted(self, reason: str) -> None:
        """Record ``halted``: the server stopped itself, for this *reason*."""
        self.record("halted", {"reason": reason})

    def close(self) -> None:
        """Close all sinks."""
        for sink in self.sinks:
            sink.close()

    # -- the driver --------------------------------------------------------------------------------

    def delivered(self, envelope: Envelope) -> None:
        """Record ``delivered``."""
        self.record("delivered", self.traffic(envelope))

    def sent(self, envelope: Envelope) -> None:
        """Record ``sent``."""
        self.record("sent", self.traffic(envelope))

    def traffic(self, envelope: Envelope) -> dict[str, object]:
        """Return the fields of an event that concerns *envelope*."""
        return {
            "sender": envelope.sender,
            "receiver": envelope.receiver,
            "chain": envelope.chain_id,  # The id of the replicated log.
            "instance": envelope.instance,  # An index in that log.
            "message": envelope.message,
        }

    def dropped(self, envelope: Envelope, reason: str) -> None:
        """Record ``dropped``: *envelope* will not arrive, for this *reason*."""
        self.record("dropped", {**self.traffic(envelope), "reason": reason})

    def duplicated(self, envelope: Envelope) -> None:
        """Record ``duplicated``: *envelope* will arrive once more."""
        self.record("duplicated", self.traffic(envelope))

    def datagram_refused(self, reason: str, address: str) -> None:
        """Record ``datagram refused``: a message from or to *address* was dropped for *reason*."""
        self.record("datagram refused", {"reason": reason, "address": address})

    def saved(self, outbox: Outbox) -> None:
        """Record ``saved``, with the parts of the state that the invariant checkers need."""
        assert outbox.save is not None
        state = outbox.save.state
        self.record(
            "saved",
            {
                "chain": state.chain_id,
                "instance": state.instance,
                "promised": state.acceptor.promised_id,
                "accepted": state.acceptor.accepted_id,
                "value": state.acceptor.accepted_value,
                "votes_from": state.votes_from,  # The first log index at which it may vote.
                "decided": outbox.save.decided,
            },
        )

    def happened(self, event: Event) -> None:
        """Record a protocol event under its own kind."""
        if event.kind is EventKind.LEASE_BEGAN:
            self._lease = event
        elif event.kind is EventKind.LEASE_ENDED:
            self._lease = None
        fields = {**event.details, **self._lease_interval(event), "text": event.text}
        self.record(event.kind.value, fields)

    def timer_set(self, timer: Timer, seconds: float) -> None:
        """Record ``timer set``. If that extends the server's lease, record the new end too."""
        began = self.began()
        was_running = timer in self._running_timers
        self._running_timers[timer] = (self._to_trace_time(began), began + seconds)
        self.record("timer set", {"timer": timer.value, "after": seconds})
        if was_running and self._lease is not None and self._lease.details["lease"] is timer:
            self.happened(self._lease)

    def timer_cancelled(self, timer: Timer) -> None:
        """Record ``timer cancelled``."""
        self._running_timers.pop(timer, None)
        self.record("timer cancelled", {"timer": timer.value})

    def timer_fired(self, timer: Timer) -> None:
        """Record ``timer fired``."""
        self._running_timers.pop(timer, None)
        self.record("timer fired", {"timer": timer.value})

    def answered(self, answer: Answer) -> None:
        """Record ``answered``."""
        self.record("answered", {"request": answer.request_id, "outcome": answer.outcome})

    def _lease_interval(self, event: Event) -> dict[str, float]:
        """Return the interval in which a lease is considered valid, if *event* starts one."""
        if event.kind not in _LEASE_START_KINDS:
            return {}
        began = self.began()
        seconds = event.details["seconds"]
        assert isinstance(seconds, float | int)
        # A timer set in this same event is not reported yet; it counts from the event's start.
        since = self._to_trace_time(began)
        end = began + seconds
        if event.kind is EventKind.LEASE_BEGAN:
            lease_timer = event.details["lease"]
            assert isinstance(lease_timer, Timer)
            since, end = self._running_timers.get(lease_timer, (since, end))
        return {
            "from": round(since, TIME_DECIMALS),
            "until": round(self._to_trace_time(end), TIME_DECIMALS),
        }

    # -- clients -----------------------------------------------------------------------------------

    def called(self, request_id: RequestID, command: Command, at: float | None = None) -> None:
        """Record ``called``: a client sent *command* to this server, at the time *at* or now."""
        self.record("called", _call_fields(request_id, command), at)

    def returned(self, request_id: RequestID, command: Command, outcome: Outcome) -> None:
        """Record ``returned``: the *outcome* of a client's *command*, which may be unknown."""
        chosen = outcome if isinstance(outcome, Chosen) else None
        reason = "" if isinstance(outcome, Chosen) else outcome.reason
        self.record(
            "returned",
            {
                **_call_fields(request_id, command),
                "status": _STATUS[type(outcome)],
                "result": chosen and chosen.result,
                "link": chosen and chosen.link,  # The log index.
                "reason": reason,
            },
        )


class Silence(TraceObserver):
    """A null observer, which records nothing."""

    def __init__(self) -> None:
        super().__init__("", lambda: 0.0, ())

    @override
    def record(self, kind: str, fields: Mapping[str, object], at: float | None = None) -> None:
        """Do nothing."""


_LEASE_START_KINDS = frozenset({EventKind.LEASE_BEGAN, EventKind.FOREIGN_LEASE})
"""The events that start a lease: this server's own, or another (foreign) server's."""
_STATUS = {Chosen: "ok", Refused: "refused", Unknown: "unknown"}


def _call_fields(request_id: RequestID, command: Command) -> dict[str, object]:
    return {
        "client": request_id.client,
        "request": request_id,
        "operation": command[0].lower(),
        "arguments": plain(command)[1:],
    }
