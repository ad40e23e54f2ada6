"""The base class of ``Stage``, a simulated cluster that a scenario script controls."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import isfinite
from typing import Any, ClassVar

from composable_paxos import PeerID
from multipaxos.chain.messages import CatchUp, Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import DiskImage
from multipaxos.instruments.simulation.manual_network import ManualNetwork
from multipaxos.instruments.simulation.stage.narration import narrate
from multipaxos.instruments.simulation.stage.setup import Setup
from multipaxos.trace import TraceEvent

SHOWN_LENGTH_MAX = 60
"""The maximum length of an unknown command's name in an error message."""


class BadCommandError(Exception):
    """A command is invalid. The caller adds its position in the script."""


@contextmanager
def as_bad_command(kind: type[Exception]) -> Iterator[None]:
    """Turn an error of this *kind* into a BadCommandError with its message."""
    try:
        yield
    except kind as error:
        raise BadCommandError(str(error)) from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """The smallest unit of a script's run, such as the delivery of one message."""

    events: int
    """The length of the trace after this step."""
    line: int
    """The position of this step's command in the script, counting commands from 0."""
    command: str
    """A command that reproduces this step."""
    whole: bool
    """Whether this record is for a whole command that has finished, rather than for part of one."""


class StageBase:
    """
    A cluster controlled by a script. The attribute ``lines`` narrates the run as text.

    The first command that is not a setting builds the cluster and starts all servers.
    """

    commands: ClassVar[Mapping[str, Callable[[Any, str], None]]]
    settings: ClassVar[frozenset[str]]
    """The names of the commands that configure the cluster."""
    silent: ClassVar[frozenset[str]]
    """The names of the other commands that are not echoed in ``lines``."""

    def __init__(
        self, *, tolerant: bool = False, on_step: Callable[[], None] = lambda: None
    ) -> None:
        """
        Begin with the default settings and no cluster.

        A violated invariant ends the run, unless *tolerant* is true or the script has deliberately
        enabled a bug in the servers. *on_step* is called after each step of the run, such as the
        delivery of one message.
        """
        self.setup = Setup()
        self.lines: list[str] = []
        self.performed: list[str] = []
        """
        The commands that the script has run so far. Nested commands are not listed: for
        ``after 3s crash A``, there is no separate entry ``crash A``.
        """
        self.steps_taken: list[Step] = []
        self._disk_images: dict[PeerID, DiskImage] = {}
        """The copies of state files that the command ``backup`` has made."""
        self._tolerant = tolerant
        self._on_step = on_step
        self._cluster: SimulatedCluster | None = None
        self._narrated_events = 0
        """The number of trace events that have been narrated."""
        self._narrated_time = 0.0
        self._nesting_depth = 0
        """How many commands are running. A command scheduled by ``after`` runs inside another."""

    @property
    def begun(self) -> bool:
        """Whether the cluster has been built. From then on, the script cannot change settings."""
        return self._cluster is not None

    @property
    def cluster(self) -> SimulatedCluster:
        """The simulated cluster. It does not exist while the script has run only settings."""
        assert self._cluster is not None, "no command may use the cluster before it is built"
        return self._cluster

    @property
    def delivery(self) -> ManualNetwork:
        """Delivers or drops a message by hand, even if the network delivers automatically."""
        return self.cluster.manual

    @property
    def events(self) -> list[TraceEvent]:
        """The events of the trace so far, in the same format as a real server's."""
        return self.cluster.trace.events

    def perform(self, command: str) -> None:
        """Run one *command* and narrate its effects. Raises BadCommandError."""
        verb, _, rest = command.partition(" ")
        method = self.commands.get(verb)
        if method is None:
            truncated = verb if len(verb) <= SHOWN_LENGTH_MAX else f"{verb[:SHOWN_LENGTH_MAX]}..."
            raise BadCommandError(
                f"{truncated!r} is not a command; the commands are: {', '.join(self.commands)}"
            )
        if verb in self.settings:
            if self.begun:
                raise BadCommandError(f"{verb!r} must come before all events")
        else:
            self.begin()
            if verb not in self.silent:
                self.lines.append(f"> {command}")
        is_outermost = self._nesting_depth == 0
        if is_outermost:
            self.performed.append(command)
        self._nesting_depth += 1
        try:
            method(self, rest.strip())
        finally:
            self._nesting_depth -= 1
        if is_outermost and verb not in self.settings:
            self._record_step(command, whole=True)
        self._narrate_new_events()

    def begin(self) -> None:
        """Build and start the cluster, if it has not been built yet."""
        if self._cluster is not None:
            return
        try:
            self._cluster = self.setup.build(tolerant=self._tolerant)
            self.setup.start(self._cluster)
        except ValueError as error:
            # The script's settings are inconsistent: for example, the quorums do not overlap.
            self._cluster = None
            raise BadCommandError(str(error)) from error
        self._cluster.invariants.run_check(self._cluster.invariants.quorums.check_intersection)
        if self.setup.founded:
            # The cluster starts out bootstrapped. Send the founding to the newcomers, the servers
            # that are not members yet. A real server would get it only when it is added. Then leave
            # the startup out of the narration: it is the same in every scenario.
            self._deliver_newcomer_messages(self._cluster)
            first = self._cluster.servers[self.setup.servers[0]]
            assert first.driver is not None, "all servers were started"
            assert first.replica.founding is not None, "the chain is founded"
            link_0 = CatchUp(founding=first.replica.founding, snapshot=first.replica.snapshot)
            for uid in self.setup.newcomers:
                # The driver calls a method of the replica, and performs the resulting I/O.
                first.driver.run(first.replica.send, uid, link_0)
            self._deliver_newcomer_messages(self._cluster)
            self._cluster.manual.held.clear()  # Drop the undelivered messages.
            self._narrated_events = len(self._cluster.trace.events)
        self._narrate_new_events()

    def _deliver_newcomer_messages(self, cluster: SimulatedCluster) -> None:
        newcomers = {*self.setup.newcomers}

        def involves_newcomer(envelope: Envelope) -> bool:
            return envelope.sender in newcomers or envelope.receiver in newcomers

        while envelopes := [*filter(involves_newcomer, cluster.manual.held)]:
            cluster.manual.deliver(envelopes[0])

    # -- helpers for the commands ------------------------------------------------------------------

    def _record_partial_step(self, command: str) -> None:
        """Record that one step has finished. *command* is a script line that repeats the step."""
        if self._nesting_depth == 1:
            self._record_step(command, whole=False)

    def _record_step(self, command: str, *, whole: bool) -> None:
        events = len(self.events)
        line = len(self.performed) - 1
        self.steps_taken.append(Step(events=events, line=line, command=command, whole=whole))
        self._on_step()

    def _narrate_new_events(self) -> None:
        if self._cluster is None:
            return
        events = self._cluster.trace.events
        for event in events[self._narrated_events :]:
            line = narrate(event)
            if line is not None:
                self._narrate_time(event.seconds)
                self.lines.append(f"  {line}")
        self._narrated_events = len(events)
        self._narrate_time(self._cluster.time.now)

    def _narrate_time(self, seconds: float) -> None:
        if round(seconds, 3) != self._narrated_time:
            self._narrated_time = round(seconds, 3)
            self.lines.append(f"  -- {self._narrated_time:.3f} s")

    # -- parsing a command's arguments -------------------------------------------------------------

    def _parse_uid(self, uid: str) -> PeerID:
        if uid not in self.cluster.servers:
            servers = ", ".join(self.cluster.uids)
            raise BadCommandError(f"{uid!r} is not a server; the servers are: {servers}")
        return uid

    def _parse_pair(self, text: str, *, allow_wildcard: bool = False) -> tuple[str, str]:
        sender, arrow, receiver = text.partition("->")
        if not arrow:
            raise BadCommandError(f"{text!r} is not a pair: write SENDER->RECEIVER")
        for uid in (sender, receiver):
            if not (allow_wildcard and uid == "*"):
                self._parse_uid(uid)
        if sender == receiver != "*":
            raise BadCommandError(f"what {sender} tells itself never travels: name two servers")
        return sender, receiver

    def _parse_seconds(self, text: str) -> float:
        for unit, factor in (("ms", 0.001), ("s", 1.0)):
            if text.endswith(unit):
                seconds = self._parse_float(text.removesuffix(unit)) * factor
                if seconds >= 0:
                    return seconds
                raise BadCommandError(f"{text!r} is in the past: time only moves forward")
        raise BadCommandError(f"{text!r} is not a duration: write 3s or 250ms")

    def _parse_float(self, text: str) -> float:
        with suppress(ValueError):
            number = float(text)
            if isfinite(number):
                return number
        raise BadCommandError(f"{text!r} is not a number")

    def _parse_int(self, text: str, minimum: int, maximum: int, description: str) -> int:
        if text.isascii() and text.isdigit() and len(text) <= len(str(maximum)):
            number = int(text)
            if minimum <= number <= maximum:
                return number
        raise BadCommandError(
            f"{description} is a whole number from {minimum} to {maximum}, not {text!r}"
        )

    def _require_no_arguments(self, rest: str) -> None:
        if rest:
            raise BadCommandError(f"nothing may follow here, not even {rest!r}")
