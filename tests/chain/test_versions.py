"""Tests upgrades of a state machine: all servers switch to the new version at the same link."""

from typing import ClassVar

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    link_with_updates,
    make_request_id,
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
        return 0

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return (state + 1, state + 1) if command == ("ADD",) else (state, state)


class CounterByTen(Counter):
    """Counts by ten, and stores the count as a string."""

    version = 2
    earlier = Counter

    @override
    def upgraded(self, state: State) -> State:
        return str(state)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return (str(int(state) + 10), int(state) + 10) if command == ("ADD",) else (state, state)


class OnlyTheNewest(CounterByTen):
    """Lacks version 1."""

    earlier = None  # type: ignore[assignment]


def update(number: int, *command: str) -> Update:
    # `since` is the earliest link that may contain the request.
    return Update(request_id=make_request_id(number), command=command, since=1)


def server_with(machine: StateMachine) -> ManualReplica:
    """Return a server with *machine*, in a chain that still uses version 1."""
    state = stored_state(snapshot=Snapshot(value=3, charter=CLUSTER_CONFIG))
    # As in a real server, wrappers add Redis pipelines and check the user's machine.
    return ManualReplica(state=state, machine=PipelinedMachine(GuardedMachine(machine)))


# "0" is the link of the charter's last change, and guards against concurrent changes.
SWITCH_TO_VERSION_2 = update(1, "MULTIPAXOS", "RULES", "SET", "0", "machine_version", "2")


def test_all_servers_switch_versions_at_the_same_link() -> None:
    server = server_with(CounterByTen())

    server.decide(link_with_updates(update(1, "ADD")))
    before = server.replica.snapshot.value
    server.decide(link_with_updates(update(2, "ADD"), update(3, *SWITCH_TO_VERSION_2.command)))
    between = server.replica.snapshot.value
    server.decide(link_with_updates(update(4, "ADD")))

    assert (before, between, server.replica.snapshot.value) == (4, "5", "15")
    assert server.replica.machine.version == 2


def test_replay_uses_the_version_in_force() -> None:
    """Before its version, a new read command is a failed write, which enters the session table."""

    class Peeking(CounterByTen):
        forms: ClassVar = {**Counter.forms, "PEEK": CommandForm(usage="PEEK", reads=True)}

    server = server_with(Peeking())
    before = server.replica.snapshot

    save = server.decide(link_with_updates(update(1, "PEEK"))).save

    assert save is not None
    machine = server.replica.newest_machine
    assert replay(before, save.decided, machine=machine, sessions_max=9) == save.state.snapshot


def test_a_program_without_the_new_version_halts_at_the_switch() -> None:
    server = server_with(Counter())

    outbox = server.decide(link_with_updates(SWITCH_TO_VERSION_2))

    assert outbox.halt == (
        "At link 1, the chain needs version 2 of its counter, and this program has version 1: "
        "start the server with a program that has both"
    )
    assert server.replica.instance == 1


def test_a_program_without_the_version_in_force_does_not_start() -> None:
    with pytest.raises(UnknownVersionError, match="needs version 1 of its counter, and this"):
        server_with(OnlyTheNewest())


def test_a_chain_without_replicated_settings_uses_version_1() -> None:
    server = ManualReplica(
        state=stored_state(founding=LINK_0_WITHOUT_SETTINGS, snapshot=Snapshot(value=3)),
        machine=GuardedMachine(CounterByTen()),
    )

    server.decide(link_with_updates(update(1, "ADD")))

    assert server.replica.snapshot.value == 4


def test_a_version_may_keep_the_state_as_it_was() -> None:
    assert GuardedMachine(Counter()).upgraded(3) == 3


class Broken(CounterByTen):
    """Upgrades the state to a set, which cannot be saved."""

    @override
    def upgraded(self, state: State) -> State:
        return {state}


def test_an_upgraded_state_must_be_valid() -> None:
    with pytest.raises(ValueError, match="the upgraded state of counter cannot be saved"):
        GuardedMachine(Broken()).upgraded(3)
