"""User-defined state machines: their cost with many keys, rolling upgrades, and simulation."""

from dataclasses import replace
from enum import StrEnum
from random import Random
from typing import Any, ClassVar

import pytest
from click.testing import CliRunner
from harness.virtual.cluster import Cluster
from typing_extensions import override

from multipaxos import CommandForm, Failure, StateMachine
from multipaxos.chain.links import RequestID
from multipaxos.chain.version_switch import _try_conversion
from multipaxos.instruments.cli.simulate import simulate
from multipaxos.machines import find_machine, guard
from multipaxos.machines.charter import version_command
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.keyspace import quota
from multipaxos.machines.maps import Map
from multipaxos.runtime.options import ServerOptions

BOOK = CommandForm(usage="BOOK seat price", arguments_min=2, arguments_max=2, first_key=0)
SHOW = CommandForm(usage="SHOW seat", arguments_min=1, arguments_max=1, first_key=0, reads=True)
LARGE_STATE = Map({str(number): None if number == 7 else 1 for number in range(5000)})


class Seats(StateMachine):
    """Keeps a price for each seat."""

    kind = "seats"
    is_keyed = True
    forms: ClassVar = {"BOOK": BOOK, "SHOW": SHOW}

    @override
    def initial(self) -> Any:
        return Map()

    @override
    def apply(self, state: Any, command: Any) -> Any:
        if command[0] == "SHOW":
            return state, state.get(command[1])
        return state.set(*command[1:3]), 1

    @override
    def changes(self, before: Any, after: Any, command: Any) -> Any:
        return [(command[1], after.get(command[1]))]


class WithGifts(Seats):
    """Adds a command, and an optional argument."""

    forms: ClassVar = {"BOOK": replace(BOOK, arguments_max=None), "GIVE": BOOK, "SHOW": SHOW}


class InCents(Seats):
    """Can convert only whole prices, and forgets to return an empty state."""

    version = 2
    earlier = Seats

    @override
    def upgraded(self, state: Any) -> Any:
        return Map({seat: 100 * int(price) for seat, price in state.items()}) or None


class FixedConversion(InCents):
    """Converts any price."""

    @override
    def upgraded(self, state: Any) -> Any:
        return Map({seat: round(100 * float(price)) for seat, price in state.items()})


class RefusingPrices(Seats):
    """Refuses the prices that the simulator generates."""

    @override
    def refusal(self, command: Any) -> str | None:
        return "ERR no price" if command[0] == "BOOK" and "." not in command[2] else None


class Failing(Seats):
    """Fails every booking, but only when it is applied."""

    @override
    def apply(self, state: Any, command: Any) -> Any:
        return state, Failure("ERR no price") if command[0] == "BOOK" else None


class WithValidExample(RefusingPrices):
    """Tells the simulator a valid price."""

    examples = (("BOOK", "a", "9.90"),)


class WithInvalidExample(RefusingPrices):
    """Has an invalid example."""

    examples = ("BOOK a 9.90",)


class WritingInRead(Seats):
    """Changes the state in a read."""

    @override
    def apply(self, state: Any, command: Any) -> Any:
        return state.set(command[1], command[0]), 1


class Declining(Seats):
    """Returns False for every command, without an error."""

    @override
    def apply(self, state: Any, command: Any) -> Any:
        return state, False


class WritingOtherKey(Seats):
    """Also changes a key that the command does not name."""

    @override
    def apply(self, state: Any, command: Any) -> Any:
        return (state, None) if command[0] == "SHOW" else (state.set("total", 1), 1)


class WithoutChanges(Seats):
    """Does not report which keys a command has changed."""

    changes = StateMachine.changes


class Deployment(Cluster):
    """Three servers that begin with Seats."""

    machine: type = Seats

    def deploy(self, machine: type, uids: str) -> None:
        self.machine = machine
        self.stop(uids)
        self.start(uids)

    def switch_version(self, *before: tuple[str, ...]) -> Any:
        """Ask for version 2 in one batch with the commands *before*; return the result."""
        self.run_until_serving()
        server = self.servers[self.master or "A"]
        outcomes = []
        switch = version_command(server.replica.snapshot.charter, 2)
        for index, command in enumerate((*before, switch)):
            request_id = RequestID(f"c{index}", server.instance)
            server.requests.submit(request_id, command, outcomes.append)
        self.run_until(lambda: len(outcomes) > len(before))
        return outcomes[-1].result

    @override
    def _options(self, uid: str) -> ServerOptions:
        return replace(super()._options(uid), state=f"{__name__}:{self.machine.__name__}")


def test_a_command_visits_only_what_it_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = find_machine(f"{__name__}:Seats")
    sized = quota.measure_state(LARGE_STATE)
    visits = []
    for module, name in ((guard, "is_encodable"), (guard, "is_same"), (quota, "_size_of_entry")):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *a, real=real: (visits.append(a), real(*a))[1])

    for command in (("BOOK", "new", "é"), ("BOOK", "7", "1"), ("SHOW", "7")):
        sized, *_ = apply_within_quota(
            quota_mib=0, machine=machine, before=sized, command=command, time=0
        )

    assert machine.summary(sized.state) == "5001 keys"
    assert len(visits) < 20
    assert sized == quota.measure_state(LARGE_STATE.update({"new": "é", "7": "1"}))


def test_the_quick_checks_agree_with_a_scan_of_the_whole_state() -> None:
    """Otherwise a replay of logged commands could give different results."""
    rng = Random(1)
    machine = Seats()
    cyclic_list = list[Any]()
    cyclic_list.append(cyclic_list)
    keys = ["a", "7", "8", "b", 8, None, StrEnum("Key", {"NINE": "9"}).NINE, "\ud800"]
    values = [1, 1, True, 1.0, None, "7", cyclic_list, (Map(a=[]),), Map(a=1), 2**63]
    for _ in range(600):
        key_count = rng.choice([0, 10, 17, 99])
        before = after = Map({str(n): LARGE_STATE[str(n)] for n in range(key_count)})
        for key in rng.sample(keys, rng.randint(1, 2)):
            if key in after:
                after = after.delete(key)
            if rng.random() < 0.7:
                after = after.set(key, rng.choice(values))
        machine.apply = lambda *_, after=after: (after, 1)

        _, result = guard.GuardedMachine(machine).apply(before, ("BOOK", "a", "1"))

        if guard.is_state(after):
            assert (result == 1) == guard.changes_only(["a"], before, after)
        else:
            assert "cannot be kept" in result.text


@pytest.mark.parametrize("command", ["GIVE 2A 0", "BOOK 2A 0 aisle"])
def test_an_added_command_is_refused_until_all_members_have_it(command: str) -> None:
    cluster = Deployment()
    for uid in "AB":
        cluster.deploy(WithGifts, uid)
        cluster.run(0 if uid == "A" else 1)
        refused, done = cluster.connect(uid).ask_all(command.split(), ("BOOK", "1A", "5"))
        assert ("deploy the same code" in str(refused), done) == (True, 1)

    cluster.deploy(WithGifts, "C")
    cluster.run_until_serving()

    assert [cluster.ask(command, uid) for uid in "ABC"] == [1, 1, 1]


def test_a_member_that_is_down_does_not_block_a_new_command() -> None:
    cluster = Deployment()
    cluster.stop("C")

    cluster.deploy(WithGifts, "AB")

    assert cluster.ask("GIVE 2A 0") == 1


@pytest.mark.parametrize("has_master", [True, False])
def test_a_version_switch_whose_conversion_fails_is_refused(
    tmp_path: Any, *, has_master: bool
) -> None:
    """The invalid price is in the switch's batch. A replay with fixed code must refuse it too."""
    cluster = Deployment(tmp_path, has_master=has_master)
    cluster.deploy(InCents, "ABC")

    assert "must be a Map" in cluster.switch_version().text
    assert "'9.90'" in cluster.switch_version(("BOOK", "1A", "9.90")).text
    # The 0 is the link of the configuration's last change.
    assert cluster.ask("MULTIPAXOS RULES SET 0 quota_mib 5")[1] == "true"
    cluster.deploy(FixedConversion, "ABC")
    assert cluster.ask("SHOW 1A") == "9.90"
    assert (cluster.switch_version(), cluster.ask("SHOW 1A")) == (True, 990)


def test_a_version_switch_is_refused_while_a_member_lacks_the_version() -> None:
    """The member would halt, and as the master it could not test the conversion."""
    cluster = Deployment()
    cluster.deploy(InCents, "AB")
    cluster.run(5)

    assert "C lacks version 2" in str(cluster.ask("MULTIPAXOS RULES SET 0 machine_version 2", "A"))


def test_an_initial_member_that_lacks_the_version_halts() -> None:
    cluster = Deployment(starts=False)
    cluster.start("C")
    cluster.machine = FixedConversion
    cluster.allows_server_halts = True
    cluster.start("AB")

    cluster.run_until(lambda: "C" in cluster.halted)

    assert "version 2" in cluster.halted["C"]
    cluster.deploy(FixedConversion, "C")
    assert cluster.ask("BOOK 1A 5", "C") == 1


def test_a_member_that_has_missed_a_version_switch_halts() -> None:
    """The other servers have restarted since the switch, so they can only send a snapshot."""
    cluster = Deployment()
    cluster.stop("C")
    cluster.deploy(FixedConversion, "AB")
    assert cluster.switch_version() is True
    cluster.deploy(FixedConversion, "AB")
    cluster.machine = Seats
    cluster.allows_server_halts = True

    cluster.start("C")
    cluster.run_until(lambda: "C" in cluster.halted)

    assert "version 2" in cluster.halted["C"]
    cluster.deploy(FixedConversion, "C")
    assert cluster.ask("BOOK 1A 5", "C") == 1


def test_a_conversion_that_returns_nothing_is_refused() -> None:
    """A machine without keys would lose its whole state."""
    forgetful = type("Forgetful", (InCents,), {"is_keyed": False, "upgraded": lambda *_: None})

    with pytest.raises(TypeError, match="returns no state"):
        _try_conversion(forgetful(), 1, "state")


def test_a_server_warns_once_of_a_read_that_changes_the_state() -> None:
    cluster = Cluster(uids="A", options={"state": f"{__name__}:WritingInRead"})

    assert [cluster.ask("SHOW a"), cluster.ask("SHOW b")] == [1, 1]
    assert sum(guard.READ_CHANGES_STATE in warning for warning in cluster.warnings) == 1


def test_a_key_cannot_be_watched_without_a_changes_method() -> None:
    """The watch (of key 1A, from link 0 and change 0) would never report a change."""
    cluster = Cluster(uids="A", options={"state": f"{__name__}:WithoutChanges"})

    assert "no method `changes`" in str(cluster.ask("MULTIPAXOS WATCH 0 0 1A"))


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "arguments, fails, expected",
    [
        ("RefusingPrices", False, "Not tested: BOOK. It was never sent"),
        ("RefusingPrices --runs 2 --jobs 1", False, "Not tested: BOOK"),
        ("Failing", False, "Not tested: BOOK. It only fails"),
        ("Declining", False, "Not tested: BOOK. It only fails"),
        ("WritingOtherKey", False, "changes the key 'total', which the command does not name"),
        ("FixedConversion", False, "Not tested: `upgraded`"),
        ("WithValidExample", False, "No invariant broke"),
        ("WithInvalidExample", True, "tuple of strings"),
        ("WritingInRead", True, "SHOW of the state machine seats has reads=True"),
    ],
)
def test_the_simulator_reports_what_it_has_not_tested(
    arguments: str, expected: str, monkeypatch: pytest.MonkeyPatch, *, fails: bool
) -> None:
    # Skip the determinism check: its subprocesses would import this file, and the whole server.
    monkeypatch.setattr("multipaxos.instruments.cli.simulate_run.first_difference", lambda *_: None)

    result = CliRunner().invoke(
        simulate, f"--seed 1 --seconds 3 --state-machine {__name__}:{arguments}"
    )

    printed = " ".join(f"{result.output} {result.exception}".split())
    assert expected in printed
    assert (result.exit_code != 0) == fails
    assert ("Not tested" in printed) == ("Not tested" in expected or arguments == "WritingOtherKey")
