"""
Clients that run scripts and transactions on expiring keys.

A script is a Python function in place of Lua. A client plays its server's part too: it takes the
steps of :class:`multipaxos.runtime.redis.scripting.lane.Lane`, with the same workspace.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.chain.links import Chosen, RequestID
from multipaxos.instruments.simulation.cluster import ClientCall, SimulatedCluster, SimulatedServer
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.timed_history import Seen, Unit
from multipaxos.machines import pipelines
from multipaxos.machines.expiry import SECOND, Entries, by_key
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.units import inner
from multipaxos.machines.workspace import Effects, Workspace, is_unchanged, keys_in

KEYS = ("a", "b", "c")
LIFETIMES = ("40", "300", "1500", "9000", "9000")
"""In milliseconds: from less than a pause to more than a run."""
WORK_SECONDS = (0.0, 0.002, 0.05)
"""How long a script takes."""
QUIET_SECONDS = 0.5
"""Clients write for this long, and then only read: without links, the servers' times differ."""
ATTEMPTS_MAX = 5
WINDOW_SECONDS = 0.05
"""A master with several links in flight may lose this much time until the last is decided."""

Call: TypeAlias = Callable[..., Any]

SCRIPTS: Mapping[str, Callable[[Call, str, str, str, str], object]] = {
    "move": lambda call, a, b, _, ms: (
        (old := call("GET", a)) and call("SET", b, old, "PX", ms) and call("DEL", a)
    ),
    "rename": lambda call, a, b, *_: call("RENAME", a, b) is True and call("GET", b),
    "acquire": lambda call, a, b, new, ms: (
        call("APPEND", b, new) if call("SET", a, new, "NX", "PX", ms) else call("PTTL", a)
    ),
    "renew": lambda call, a, _, __, ms: 0 < call("PTTL", a) < int(ms) and call("PEXPIRE", a, ms),
    "write back": lambda call, a, _, new, __: (
        (left := call("PTTL", a)) > 0 and call("SET", a, new, "PX", str(left))
    ),
    "look": lambda call, a, b, *_: (call("PTTL", a), call("GET", b), call("PTTL", a)),
    "compare": lambda call, a, b, *_: (call("GET", a), call("GET", b)),
    "list": lambda call, a, _, new, __: call("GETPREFIX", "") and call("APPEND", a, new),
}
"""Each gets ``redis.call``, two keys, a new value and a time to live."""
READ_ONLY = ("look", "compare")

_LOOK = pipelines.pack((), reads=True)
_TIME = pipelines.pack_transaction({"time": ""}, [])

_Steps: TypeAlias = Iterator[Request | float | SimulatedServer]
"""What a client waits for: an answer, a number of seconds, or a server's turn to run."""


def with_scripts(requests: Iterable[Request], seed: int) -> Iterator[Request]:
    """Yield *requests* with other commands: scripts, transactions, and those that show keys."""
    rng, recent = Random(f"{seed}/scripts"), dict.fromkeys(KEYS, "")
    for request in requests:
        (a, b), new, ms = rng.sample(KEYS, 2), f"v{request.number}", rng.choice(LIFETIMES)
        writes = [("PTTL", a), ("SET", a, new, "PX", ms), ("APPEND", b, new)]
        others = (
            *(("GET", a), ("PTTL", a), ("PTTL", b), writes[1], ("SET", a, new, "NX", "PX", ms)),
            pipelines.pack_transaction({}, writes),
            pipelines.pack_transaction({a: recent[a]}, writes),
        )
        scripts = [("EVAL", name, a, b, new, ms) for name in SCRIPTS]
        reads = [("PTTL", a), *(one for one in scripts if one[1] in READ_ONLY)]
        is_quiet = request.at % (2 * QUIET_SECONDS) > QUIET_SECONDS
        command = rng.choice(reads if is_quiet else (*others, *scripts))
        recent[a] = new if "SET" in command else recent[a]
        yield replace(request, command=command)


class ScriptClient(SimulatedClient):
    """
    Makes its *requests*, and runs those that name a script at one server.

    State: the *steps* that are left; and for each unit so far, a function that tells what has
    become of it. An unknown outcome is known only when the run is over.
    """

    def __init__(self, cluster: SimulatedCluster, name: str, requests: Iterable[Request]) -> None:
        """Be ready to call."""
        super().__init__(cluster, name, ())
        self._steps = (step for request in requests for step in self._make(request))
        self._units: list[Callable[[], Unit | None]] = []
        self._turn = 0

    def units(self) -> list[Unit]:
        """Return the units that have taken effect, with what their client saw."""
        return [unit for find in self._units if (unit := find()) is not None]

    @override
    def _plan_next(self) -> None:
        time, self._turn = self._cluster.time, self._turn + 1
        go_on = partial(self._go_on, self._turn)
        match None if self.stopped else next(self._steps, None):
            case Request() as request:
                self._requests.append(request)
                self._ask()
            case float(seconds):
                time.call_at(time.now + seconds, go_on)
            case SimulatedServer(gate=gate):
                gate.run(go_on)
                time.call_at(time.now + 1, go_on)  # One that dies in a pause never has its turn.

    def _go_on(self, turn: int) -> None:
        if turn == self._turn:
            self._plan_next()

    def _make(self, request: Request) -> _Steps:
        cluster = self._cluster
        yield max(0.0, request.at - cluster.time.now)
        began = _Beginning(cluster, f"{self.name}/{request.number}")
        if request.command[0] == "EVAL":
            server = cluster.servers[cluster.uids[request.server_draw % len(cluster.uids)]]
            yield from self._run_script(request, server, began)
        else:
            yield from self._submit(request, began, partial(_seen_in, request.command))

    def _submit(
        self, request: Request, began: "_Beginning", seen_in: Callable[[Result], Seen]
    ) -> _Steps:
        """Make *request*; *seen_in* tells what its result shows."""
        sequence = self._asked + 1
        self._units.append(lambda: began.unit_of(self._call_number(sequence), seen_in))
        yield request
        began.look_at_master()

    def _call_number(self, sequence: int) -> ClientCall:
        return self._cluster.calls[RequestID(self.name, sequence)]

    def _run_script(self, request: Request, server: SimulatedServer, began: "_Beginning") -> _Steps:
        driver, shown = server.driver, set[Command]()
        for _ in range(ATTEMPTS_MAX):
            yield server
            if not _runs(server, driver) or server.gate.closed or server.replica.memoryless:
                return
            replica, has_lease = server.replica, server.trusts_lease
            before, link = by_key(replica.snapshot.value), replica.instance - 1
            began.script_time = _time_at(server)
            seen, effects = _play(request.command, server, began.script_time)
            yield WORK_SECONDS[request.number % len(WORK_SECONDS)]
            question = _TIME if effects.needs_link(has_lease=has_lease) else None
            if question is None or question in shown:
                if effects.writes:
                    unit = pipelines.pack_conditional(effects.conditions, effects.writes)
                    applied = partial(_if_applied, seen)
                    yield from self._submit(replace(request, command=unit), began, applied)
                    if self._link() is None or (self.call and self.call.result is not None):
                        return
                    yield from self._await_link(server)
                    continue
                if shown:
                    break
                question = _LOOK
            yield replace(request, command=question)
            if not (yield from self._await_link(server)) or not _runs(server, driver):
                return
            shown.add(question)
            now, time = by_key(replica.snapshot.value), replica.time_to_read_at()
            if question is _LOOK and is_unchanged(effects.keys, before, now, time):
                link = replica.instance - 1
                break
        else:
            return
        began.look_at_master()
        unit_read = began.unit(seen, link, self._cluster.time.now)
        self._units.append(lambda: unit_read)

    def _link(self) -> int | None:
        outcome = self.call and self.call.outcome
        return outcome.link if isinstance(outcome, Chosen) else None

    def _await_link(self, server: SimulatedServer) -> Generator[float, None, bool]:
        """Wait until *server* has the link of the last answer; return False if it never will."""
        link = self._link()
        while link is not None and server.up and server.replica.instance <= link:
            yield 0.005
        return link is not None and server.up


class _Beginning:
    """
    The moment at which a client called, and how far the chain's clock had certainly come.

    A script counts from its *script_time*, which is ahead of its link if the proposer lost time.
    """

    script_time = 0

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self._cluster, self._name, self._at = cluster, name, cluster.time.now
        self._model = model = cluster.invariants.applied.model
        self._link, self._clock = model.length, model.prefixes[-1].time / SECOND
        self._masters = [
            (server, server.driver, _time_at(server) / SECOND - WINDOW_SECONDS)
            for server in cluster.live()
            if server.trusts_lease
        ]
        self._clock_of_master = 0.0

    def look_at_master(self) -> None:
        """Count the clock of a master that was in office all the time: it runs between links."""
        since = self._model.prefixes[self._link :]
        self._clock_of_master = 0.0
        for server, driver, clock in self._masters:
            is_alone = all(one.master and one.master.uid == server.uid for one in since)
            if _runs(server, driver) and server.trusts_lease and is_alone:
                self._clock_of_master = clock

    def unit(self, seen: Seen, link: int, returned_at: float) -> Unit:
        """Return the unit that began here, and took effect in *link*."""
        return Unit(
            name=self._name,
            seen=seen,
            link=link,
            called_at=self._at,
            returned_at=returned_at,
            clock_from=max(self._clock, self._clock_of_master if returned_at < inf else 0),
            clock_to=max(self._model.prefix(link + 1).time, self.script_time) / SECOND,
        )

    def unit_of(self, call: ClientCall, seen_in: Callable[[Result], Seen]) -> Unit | None:
        """Return the unit of *call*; None if it was not applied, or shows nothing."""
        is_told = isinstance(call.outcome, Chosen)
        done: Any = call.outcome if is_told else self._model.done.get(call.request_id)
        seen = () if done is None else seen_in(done.result)
        returned_at = call.returned_at if is_told and call.returned_at is not None else inf
        return self.unit(seen, done.link, returned_at) if seen else None


class _State:
    """The *entries* of a server at some *time*, as the source of a workspace."""

    def __init__(self, entries: Entries, time: int) -> None:
        self._entries, self._time = entries, time

    def fetch(self, keys: Sequence[str]) -> Mapping[str, Any]:
        return {key: self._entries.get(key) for key in keys}

    def list_keys(self, *, are_held: bool) -> Sequence[str]:
        return sorted(keys_in(self._entries, self._time, are_held=are_held))

    def count(self, size: int) -> None:
        """Allow any size."""


def _play(command: Command, server: SimulatedServer, time: int) -> tuple[Seen, Effects]:
    """Run the script of *command* on the state of *server*, at that *time* of the chain."""
    entries = by_key(server.replica.snapshot.value)
    machine = inner(server.replica.machine).at(time)
    assert isinstance(machine, KeyedMachine), "only the built-in machines have scripts"
    workspace, seen = Workspace(machine, _State(entries, time), {}, len(entries)), []

    def call(*words: str) -> Result:
        seen.append((words, workspace.apply(words)))
        return seen[-1][1]

    SCRIPTS[command[1]](call, *command[2:])
    return tuple(seen), workspace.effects()


def _time_at(server: SimulatedServer) -> int:
    """Return the chain's time at *server*. A master reads its clock, and disturbs no event."""
    replica = server.replica
    if not server.trusts_lease:
        return replica.time_to_read_at()
    event_began, replica.now = replica.now, server.clock.peek()
    time, replica.now = replica.time_to_read_at(), event_began
    return time


def _runs(server: SimulatedServer, driver: object) -> bool:
    return driver is not None and server.driver is driver


def _if_applied(seen: Seen, result: Result) -> Seen:
    return seen if isinstance(result, tuple) else ()


def _seen_in(command: Command, result: Result) -> Seen:
    """Return the commands and conditions of *command*, each with its part of *result*."""
    if command[0] != pipelines.TRANSACTION:
        return ((command, result),)
    conditions = [(one, result is not None) for one in pipelines.conditions_of(command)]
    results = result if isinstance(result, tuple) else ()
    return (*conditions, *zip(pipelines.commands_of(command), results, strict=False))
