"""Tests of ``ChangeLog``, which keeps recent changes of keys for clients that watch them."""

from dataclasses import replace

import pytest
from harness.virtual import clients
from harness.virtual.manual_server import ManualServer
from tests.chain.support import CLUSTER_CONFIG, link_with_updates, make_request_id
from typing_extensions import override

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Snapshot, Update
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Rules
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Change, Command, State
from multipaxos.runtime.node import change_log
from multipaxos.runtime.node.change_log import (
    ChangeLog,
    ChangePosition,
    ChangesMissingError,
    LoggedChange,
)


def make_log(*links: tuple[int, str], instance: int = 1) -> ChangeLog:
    """Return a log that starts at link *instance*, with one change for each of *links*."""
    log = ChangeLog(instance)
    for link, value in links:
        # The key None stands for the state machine's single value that has no key.
        log.record(Changes(link=link, changes=((None, value),)))
    return log


def values_after(log: ChangeLog, link: int, index: int = END_OF_LINK) -> list[object]:
    """Return the values after a position."""
    return [
        change.value for change in log.changes_since(log.number_after(ChangePosition(link, index)))
    ]


def test_changes_after_a_position_are_returned_in_order() -> None:
    log = make_log((1, "a"), (3, "b"), (4, "c"))

    assert values_after(log, 1) == ["b", "c"]
    assert values_after(log, 0) == ["a", "b", "c"]
    assert values_after(log, 4) == []
    assert values_after(log, 9) == []


def test_reading_can_resume_in_the_middle_of_a_link() -> None:
    log = ChangeLog(1)
    log.record(Changes(link=1, changes=(("k", "a"), ("l", "b"), ("k", None))))

    assert values_after(log, 1, 0) == ["b", None]
    assert next(log.changes_since(0)) == LoggedChange(ChangePosition(1, 0), "k", "a")


def test_changes_before_the_start_are_reported_missing() -> None:
    log = make_log((5, "e"), instance=5)

    assert values_after(log, 4) == ["e"]
    with pytest.raises(ChangesMissingError, match="up to link 4 are not known"):
        log.number_after(ChangePosition(4, 0))


def test_a_catch_up_leaves_a_gap_for_all_earlier_positions() -> None:
    log = make_log((1, "a"))
    up_to_date = log.number_after(ChangePosition(1, END_OF_LINK))
    behind = 0
    log.record(Changes(link=7, changes=None))
    log.record(Changes(link=8, changes=((None, "h"),)))

    for number in (up_to_date, behind):
        with pytest.raises(ChangesMissingError, match="up to link 7 are no longer kept"):
            list(log.changes_since(number))
    assert values_after(log, 7) == ["h"]
    with pytest.raises(ChangesMissingError):
        log.number_after(ChangePosition(6, END_OF_LINK))


def test_the_oldest_changes_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_log, "CHANGES_MAX", 3)
    log = ChangeLog(1)
    log.record(Changes(link=1, changes=(("k", "a"), ("l", "b"))))
    log.record(Changes(link=2, changes=(("k", "c"), ("l", "d"))))

    assert values_after(log, 1, 0) == ["b", "c", "d"]
    with pytest.raises(ChangesMissingError):
        log.number_after(ChangePosition(0, END_OF_LINK))


def test_large_values_are_dropped_sooner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_log, "CHARACTERS_MAX", 10)

    log = make_log((1, "x" * 6), (2, "y" * 6), (3, "z"))

    assert values_after(log, 1) == ["y" * 6, "z"]
    with pytest.raises(ChangesMissingError):
        log.number_after(ChangePosition(0, END_OF_LINK))


def test_a_waiter_is_woken_until_it_unregisters() -> None:
    log = make_log()
    woken = list[int]()
    log.set_wake_callback("one", lambda first, _: woken.append(first))
    log.record(Changes(link=1, changes=((None, "a"),)))
    log.record(Changes(link=3, changes=None))
    log.set_wake_callback("one", None)
    log.record(Changes(link=4, changes=((None, "b"),)))

    assert woken == [0, 1]


def test_a_waiter_on_a_key_is_not_woken_by_other_keys() -> None:
    """The callback gets the number of the first new change, and the count of woken waiters."""
    log = make_log()
    woken = list[tuple[int, ...]]()
    for waiter in ("one", "two"):
        log.set_wake_callback(waiter, lambda *event: woken.append(event), "k")
    log.record(Changes(link=1, changes=(("j", "a"), ("l", "b"))))
    assert woken == []
    log.record(Changes(link=2, changes=(("j", "a"), ("k", "b"))))
    assert woken == [(2, 2)] * 2
    log.set_wake_callback("two", None, "k")
    log.record(Changes(link=4, changes=None))
    log.close()
    log.set_wake_callback("one", None, "k")
    log.close()

    assert woken[2:] == [(4, 1), (5, 1)]


# -- lazily computed changes -----------------------------------------------------------------------


class CountingMachine(Dictionary):
    """A key-value state machine that counts the calls of :meth:`changes`."""

    def __init__(self) -> None:
        self.changes_calls = 0

    @override
    def at(self, time: int) -> "CountingMachine":
        """Return this machine, because a copy would have its own counter."""
        return self

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        self.changes_calls += 1
        return super().changes(before, after, command)


class FakeChain:
    """Applies links to a key-value state, and records them in a change log."""

    def __init__(self) -> None:
        self.machine = CountingMachine()
        self.state = self.machine.initial()
        self.log = ChangeLog(1)
        self.link = 0

    def apply(self, *commands: Command) -> None:
        """Apply *commands* as the next link."""
        self.link += 1
        before = self.state
        self.state, _ = self.machine.apply_all(before, commands)
        self.log.record(
            AppliedCommands(
                link=self.link, commands=commands, before=before, machine=self.machine, time=0
            )
        )


def changes_after(
    log: ChangeLog, link: int, index: int = END_OF_LINK
) -> list[tuple[int, int, str | None, object]]:
    """Return the changes after a position, each as (link, index, key, value)."""
    number = log.number_after(ChangePosition(link, index))
    return [(*change.position, change.key, change.value) for change in log.changes_since(number)]


def test_changes_are_computed_only_on_demand() -> None:
    chain = FakeChain()
    chain.apply(("SET", "k", "a"), ("MSET", "k", "b", "l", "c"))
    chain.apply(("INCR", "n"), ("SET", "k", "b"), ("DEL", "l", "k"))
    assert chain.machine.changes_calls == 0

    assert changes_after(chain.log, 0) == [
        (1, 0, "k", "a"),
        (1, 1, "k", "b"),
        (1, 2, "l", "c"),
        (2, 0, "n", "1"),
        (2, 1, "l", None),
        (2, 2, "k", None),
    ]
    assert changes_after(chain.log, 1) == changes_after(chain.log, 0)[3:]
    assert chain.machine.changes_calls == 5


def test_a_listener_gets_each_new_link_at_once() -> None:
    chain = FakeChain()
    received = list[Changes]()
    chain.apply(("SET", "k", "a"))
    chain.log.set_listener("me", received.append)
    chain.apply(("SET", "k", "b"))
    chain.apply(("SET", "l", "c"), ("SET", "l", "d"))
    chain.log.set_listener("me", None)
    chain.apply(("SET", "k", "e"))

    assert received == [
        Changes(link=2, changes=(("k", "b"),)),
        Changes(link=3, changes=(("l", "c"), ("l", "d"))),
    ]
    assert [change[0] for change in changes_after(chain.log, 0)] == [1, 2, 3, 3, 4]


def test_a_waiter_is_woken_only_when_the_change_is_readable() -> None:
    chain = FakeChain()
    woken = list[int]()
    chain.apply(("SET", "k", "a"))
    number = chain.log.number_after(ChangePosition(1, END_OF_LINK))
    chain.log.set_wake_callback(
        "me", lambda *_: woken.extend(p.position.link for p in chain.log.changes_since(number))
    )

    chain.apply(("SET", "k", "b"))

    assert woken == [2]


def test_a_catch_up_discards_earlier_pending_links() -> None:
    chain = FakeChain()
    chain.apply(("SET", "k", "a"))
    chain.log.record(Changes(link=7, changes=None))
    chain.link = 7
    chain.apply(("SET", "k", "b"))
    chain.apply(("SET", "k", "c"))

    assert chain.log.complete_after == ChangePosition(7, END_OF_LINK)
    assert changes_after(chain.log, 7) == [(8, 0, "k", "b"), (9, 0, "k", "c")]
    with pytest.raises(ChangesMissingError, match="up to link 7"):
        chain.log.number_after(ChangePosition(1, END_OF_LINK))


def test_computed_and_pending_changes_stay_in_order() -> None:
    chain = FakeChain()
    chain.apply(("SET", "k", "a"))
    chain.log.record(Changes(link=2, changes=(("k", "b"),)))
    chain.link = 2
    chain.apply(("SET", "k", "c"))

    assert [change[-1] for change in changes_after(chain.log, 0)] == ["a", "b", "c"]


@pytest.mark.parametrize(
    "limit_name, limit",
    [("CHANGES_MAX", 3), ("CHARACTERS_MAX", 3 * len("SETk!"))],
)
def test_pending_links_are_bounded(
    limit_name: str, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(change_log, limit_name, limit)
    chain = FakeChain()
    first_number = chain.log.next_number
    for value in "abcde":
        chain.apply(("SET", "k", value))
    assert chain.machine.changes_calls == 0

    assert changes_after(chain.log, 2) == [(3, 0, "k", "c"), (4, 0, "k", "d"), (5, 0, "k", "e")]
    assert chain.machine.changes_calls == 3
    assert chain.log.complete_after == ChangePosition(2, END_OF_LINK)
    with pytest.raises(ChangesMissingError, match="up to link 2"):
        list(chain.log.changes_since(first_number))
    # Computed changes no longer count towards the limit for pending links.
    chain.apply(("SET", "k", "f"))
    assert [change[0] for change in changes_after(chain.log, 5)] == [6]


def test_the_newest_link_is_kept_however_large_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_log, "CHANGES_MAX", 2)
    chain = FakeChain()
    chain.apply(("SET", "k", "a"))
    chain.apply(("SET", "k", "b"), ("SET", "k", "c"), ("SET", "k", "d"))

    assert changes_after(chain.log, 2, 0) == [(2, 1, "k", "c"), (2, 2, "k", "d")]
    with pytest.raises(ChangesMissingError):
        chain.log.number_after(ChangePosition(1, END_OF_LINK))


def test_commands_with_many_keys_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each pending link holds an old state, so those far beyond the limit are dropped unread."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 10)
    chain = FakeChain()
    for text in "abcdef":
        chain.apply(("MSET", *(argument for key in range(20) for argument in (str(key), text))))

    assert len(changes_after(chain.log, 6, 9)) == 10
    assert chain.machine.changes_calls == 2


@pytest.mark.parametrize("command", [("APPEND", "k", "x"), ("DEL", "k"), ("FLUSHALL",)])
def test_the_values_that_links_replaced_count_towards_the_limit(command: Command) -> None:
    """A short command keeps the whole old value alive until its changes are computed."""
    log = ChangeLog(1)
    before = Map({"k": "x" * (change_log.CHARACTERS_MAX // 3)})

    for link in range(1, 6):
        log.record(
            AppliedCommands(
                link=link, commands=(command,), before=before, machine=Dictionary(), time=0
            )
        )

    assert log.complete_after >= ChangePosition(2, END_OF_LINK)


def test_the_pages_that_links_replaced_count_towards_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each short member keeps an old B-tree leaf alive, although the key's own entry is small."""
    monkeypatch.setattr(change_log, "CHARACTERS_MAX", 100_000)
    machine = find_machine("dictionary")
    log = ChangeLog(1)
    state, _ = machine.apply(Map(), ("SADD", "set", *(f"{index:040}" for index in range(3000))))
    rules = Rules(sessions_max=9, machine_version=machine.version)
    snapshot = Snapshot(value=state, charter=replace(CLUSTER_CONFIG, rules=rules))

    for number in range(1, 11):
        command = ("SADD", "set", *(f"{number}.{index}" for index in range(10)))
        link = link_with_updates(
            Update(request_id=make_request_id(number), command=command, since=1)
        )
        effect = apply_link(snapshot, number, link, machine=machine, sessions_max=9)
        snapshot = effect.snapshot
        log.record(*effect.changes)

    assert 5 <= log.complete_after.link <= 8


def test_the_commands_of_a_link_that_flushes_are_not_read_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A transaction may replace all data, and scanning it would stall the event loop."""
    machine = find_machine("dictionary")
    log = ChangeLog(1)
    charter = replace(CLUSTER_CONFIG, rules=Rules(sessions_max=9, machine_version=machine.version))
    writes = [("FLUSHALL",), ("SET", "new", "1")]
    reload = (
        "TRANSACTION",
        *(argument for write in writes for argument in (str(len(write)), *write)),
    )
    link = link_with_updates(Update(request_id=make_request_id(1), command=reload, since=1))
    before = Snapshot(value=Map(old="1"), charter=charter)
    effect = apply_link(before, 1, link, machine=machine, sessions_max=9)

    with monkeypatch.context() as patch:
        for module in ("flushes", "pipelined"):
            patch.delattr(f"multipaxos.machines.execution.{module}.commands_of")
        log.record(*effect.changes)

    assert values_after(log, 0) == [None, "1"]


def test_changes_are_computed_at_the_time_of_their_link() -> None:
    """The key had expired by the time of the link, so INCR starts from zero."""
    log = ChangeLog(1)
    expires_at = 1000
    before = Map({"k": ("5", expires_at)})
    commands = (("INCR", "k"),)

    log.record(
        AppliedCommands(link=1, commands=commands, before=before, machine=Dictionary(), time=2000)
    )

    assert values_after(log, 0) == ["1"]


@pytest.mark.parametrize("has_listener", [False, True])
def test_clearing_a_large_state_is_a_gap_for_watchers(
    has_listener: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The changes are computed only for a listener, and the old state is passed on to be freed."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 2)
    chain = FakeChain()
    freed = list[State]()
    received = list[Changes]()
    woken = list[int]()
    chain.log = ChangeLog(1, freed.append)
    chain.apply(("MSET", "a", "1", "b", "2", "c", "3"))
    before = chain.state
    number = chain.log.next_number
    chain.log.set_wake_callback("watcher", lambda first, _: woken.append(first), "a")
    chain.log.set_listener("listener", received.append if has_listener else None)

    chain.apply(("FLUSHDB",))

    assert (freed, woken, chain.machine.changes_calls) == ([before], [number], 1 + has_listener)
    expected_counts = [3] if has_listener else []
    assert [len(link_changes.changes or ()) for link_changes in received] == expected_counts
    with pytest.raises(ChangesMissingError):
        list(chain.log.changes_since(number))


def test_incremental_computation_of_changes_catches_up_with_new_links() -> None:
    """A busy server must keep serving requests while it prepares for its first watcher."""
    chain = FakeChain()
    for _ in range(3):
        chain.apply(("INCR", "n"))

    for _ in chain.log.compute_in_steps():
        chain.apply(("INCR", "n"))
        chain.apply(("INCR", "n"))

    assert chain.log.is_computed
    assert values_after(chain.log, 0) == [*"123456789"]


def test_the_first_watch_begins_once_pending_changes_are_computed() -> None:
    chain = FakeChain()
    service = ManualServer()
    service.server.change_log = chain.log
    chain.apply(("SET", "k", "value"))
    connection, transport = service.connect()

    connection.dataReceived(clients.request("MULTIPAXOS", "WATCH", "0", str(END_OF_LINK), "k"))
    assert (chain.log.is_computed, transport.take()) == (False, b"")
    service.clock.advance(0)
    assert b"value" in transport.take()
    connection.pauseProducing()
    chain.apply(("DEL", "k"))

    assert chain.log.is_computed
