"""Versions of a state machine: all servers change over at the same link."""

from typing import ClassVar

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LEGACY_LINK_0,
    ManualReplica,
    link_of,
    request,
    stored_state,
)
from typing_extensions import override

from multipaxos.chain.links import Snapshot, Update
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Result,
    State,
    StateMachine,
    UnknownVersionError,
)
from multipaxos.runtime.storage.history import replay


class Counter(StateMachine):
    """Counts by one."""

    kind = "counter"
    forms: ClassVar = {"ADD": CommandForm(usage="ADD"), "GET": CommandForm(usage="GET", reads=True)}

    @override
    def initial(self) -> State:
        """Begin at 0."""
        return 0

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Add one."""
        return (state + 1, state + 1) if command == ("ADD",) else (state, state)


class CounterByTen(Counter):
    """Counts by ten, and keeps a text."""

    version = 2
    earlier = Counter

    @override
    def upgraded(self, state: State) -> State:
        """Write the number down."""
        return str(state)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Add ten."""
        return (str(int(state) + 10), int(state) + 10) if command == ("ADD",) else (state, state)


class OnlyTheNewest(CounterByTen):
    """Has no earlier version with it."""

    earlier = None  # type: ignore[assignment]


def update(number: int, *command: str) -> Update:
    """Make an update."""
    return Update(request_id=request(number), command=command, since=1)


def server_with(machine: StateMachine) -> ManualReplica:
    """Return a server with *machine*, of a chain that goes by its first version."""
    state = stored_state(snapshot=Snapshot(value=3, charter=CLUSTER_CONFIG))
    return ManualReplica(state=state, machine=PipelinedMachine(GuardedMachine(machine)))


SWITCH_TO_VERSION_2 = update(1, "MULTIPAXOS", "RULES", "SET", "0", "machine_version", "2")


def test_all_servers_switch_versions_at_the_same_link() -> None:
    """Until then a program with both versions goes by the first."""
    server = server_with(CounterByTen())

    server.decide(link_of(update(1, "ADD")))
    before = server.replica.snapshot.value
    server.decide(link_of(update(2, "ADD"), update(3, *SWITCH_TO_VERSION_2.command)))
    between = server.replica.snapshot.value
    server.decide(link_of(update(4, "ADD")))

    assert (before, between, server.replica.snapshot.value) == (4, "5", "15")
    assert server.replica.machine.version == 2


def test_replay_uses_the_version_in_force() -> None:
    """A read that only the next version knows is a failed write until then, and has a session."""

    class Peeking(CounterByTen):
        forms: ClassVar = {**Counter.forms, "PEEK": CommandForm(usage="PEEK", reads=True)}

    server = server_with(Peeking())
    before = server.replica.snapshot

    save = server.decide(link_of(update(1, "PEEK"))).save

    assert save is not None
    machine = server.replica.newest_machine
    assert replay(before, save.decided, machine=machine, sessions_max=9) == save.state.snapshot


def test_a_program_without_the_new_version_halts_at_the_switch() -> None:
    """It has not applied that link, and may be started with another program."""
    server = server_with(Counter())

    outbox = server.decide(link_of(SWITCH_TO_VERSION_2))

    assert outbox.halt == (
        "At link 1, the chain needs version 2 of its counter, and this program has version 1: "
        "start the server with a program that has both"
    )
    assert server.replica.instance == 1


def test_a_program_without_the_version_in_force_does_not_start() -> None:
    """It could not apply a single link."""
    with pytest.raises(UnknownVersionError, match="needs version 1 of its counter, and this"):
        server_with(OnlyTheNewest())


def test_a_chain_without_replicated_settings_uses_version_1() -> None:
    """There were no others then."""
    server = ManualReplica(
        state=stored_state(founding=LEGACY_LINK_0, snapshot=Snapshot(value=3)),
        machine=GuardedMachine(CounterByTen()),
    )

    server.decide(link_of(update(1, "ADD")))

    assert server.replica.snapshot.value == 4


def test_a_version_may_keep_the_state_as_it_was() -> None:
    """Where only a command changed."""
    assert GuardedMachine(Counter()).upgraded(3) == 3


class Broken(CounterByTen):
    """Makes of a state what cannot be kept."""

    @override
    def upgraded(self, state: State) -> State:
        """Return a set."""
        return {state}


def test_an_upgraded_state_must_be_valid() -> None:
    """It is saved and sent like any other."""
    with pytest.raises(ValueError, match="the upgraded state of counter cannot be saved"):
        GuardedMachine(Broken()).upgraded(3)
