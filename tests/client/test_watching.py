"""
Tests ``FailoverWatcher``, which delivers each change once and in order, across server failures.

The virtual clock starts at 100.
"""

from collections.abc import Sequence
from functools import partial
from typing import ClassVar

import pytest
from tests.client.fake_cluster import (
    ALL_ENDPOINTS,
    A,
    B,
    C,
    FakeClock,
    FakeCluster,
    VirtualBackend,
    interrupt,
    make_session,
)
from typing_extensions import override

from multipaxos.client.errors import CommandError, OtherServerError
from multipaxos.client.servers import Endpoint, Servers
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.watching import (
    BEHIND_SECONDS_MAX,
    SILENCE_SECONDS_MAX,
    Change,
    FailoverWatcher,
    WatchPosition,
    WatchTarget,
    newest_link,
)
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Command, CommandForm, StateMachine


class Harness:
    """A cluster, a clock, and a watch that starts after link 0."""

    def __init__(
        self,
        *,
        machine: StateMachine | None = None,
        key: str | None = None,
        endpoints: Sequence[Endpoint] = ALL_ENDPOINTS,
    ) -> None:
        self.cluster = FakeCluster(machine=machine)
        self.clock = FakeClock()
        self.backend = VirtualBackend(self.cluster, self.clock)
        servers = Servers(endpoints)
        self.probe_backend = VirtualBackend(self.cluster, self.clock)
        session = make_session(self.backend, servers=servers)
        probe_session = make_session(self.probe_backend, servers=servers)
        self.progress = servers.progress
        self.watcher = FailoverWatcher(
            session,
            probe_session,
            WatchTarget(key, key or "", wants_bytes=False),
            WatchPosition(rewind_count=0, link=0, change_index=END_OF_LINK),
        )

    def next(self) -> Change:
        change = run_blocking(self.watcher.next_change())
        assert change is not None
        return change

    def set(self, *values: str) -> None:
        """Let another client set the register to one value after the other."""
        for value in values:
            self.cluster.run_as_other_client("SET", value)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def _change(link: int, value: str, index: int = 0) -> Change:
    return Change(link=link, index=index, key=None, value=value)


def test_changes_come_in_order(harness: Harness) -> None:
    harness.set("x", "y")

    assert [harness.next(), harness.next()] == [_change(1, "x"), _change(2, "y")]


def test_an_unchanged_value_is_not_reported(harness: Harness) -> None:
    harness.set("x", "x", "y")

    assert [harness.next().link, harness.next().link] == [1, 3]


@pytest.mark.slow
def test_an_idle_watch_stays_on_its_server(harness: Harness) -> None:
    harness.clock.call_later(7200, lambda: harness.set("x"))

    assert harness.next() == _change(1, "x")
    assert harness.watcher.source == A
    assert harness.backend.opened.count(A) == 1


def test_a_heartbeat_advances_the_position() -> None:
    """After a failover, the changes of other keys need not be scanned again."""
    harness = Harness(machine=Dictionary(), key="k")
    harness.cluster.run_as_other_client("SET", "other", "1")
    positions: list[tuple[int, int]] = []
    harness.clock.call_later(10, lambda: positions.append(harness.watcher.position[1:]))
    harness.clock.call_later(20, lambda: harness.cluster.run_as_other_client("SET", "k", "2"))

    assert harness.next().link == 2
    assert positions == [(1, END_OF_LINK)]


def test_a_watch_leaves_a_silent_server(harness: Harness) -> None:
    harness.set("x")
    harness.next()
    harness.cluster.servers[A].is_watch_stalled = True
    harness.set("y")
    before = harness.clock.time

    assert harness.next() == _change(2, "y")
    assert harness.watcher.source == B
    assert harness.clock.time == before + SILENCE_SECONDS_MAX


def test_closed_connection_is_noticed_at_once(harness: Harness) -> None:
    harness.set("x", "y")
    harness.next()
    harness.cluster.servers[A].is_down = True
    before = harness.clock.time

    assert harness.next() == _change(2, "y")
    assert harness.clock.time == before


def test_a_change_from_two_servers_is_reported_once(harness: Harness) -> None:
    harness.set("x", "y")
    harness.next()
    harness.watcher.position = WatchPosition(rewind_count=0, link=2, change_index=0)

    harness.clock.call_later(1, lambda: harness.set("z"))

    assert harness.next() == _change(3, "z")


def test_a_watch_leaves_a_partitioned_server(harness: Harness) -> None:
    """The server's heartbeats continue, but the chain has advanced without it."""
    harness.set("x")
    harness.next()
    harness.cluster.servers[A].partitioned_at_link = 2
    harness.clock.call_later(10, lambda: harness.set("y"))

    change = harness.next()

    assert change == _change(2, "y")
    assert harness.watcher.source != A
    assert harness.clock.time < 100 + 10 + BEHIND_SECONDS_MAX + 5


def test_progress_from_other_sessions_reveals_a_partitioned_server(harness: Harness) -> None:
    harness.set("x")
    harness.next()
    for server in (A, B):
        harness.cluster.servers[server].partitioned_at_link = 2
    harness.set("y")
    harness.progress.observe(3, C)  # Another session has seen C at link 3.

    assert harness.next() == _change(2, "y")
    assert harness.watcher.source == C


def test_a_watch_stays_on_a_server_that_lags_briefly(harness: Harness) -> None:
    """Servers learn at slightly different times: that is no reason to move."""
    harness.set("x")
    harness.next()
    harness.cluster.servers[A].partitioned_at_link = 2
    harness.set("y")
    harness.progress.observe(3, B)
    harness.clock.call_later(
        BEHIND_SECONDS_MAX - 1,
        lambda: setattr(harness.cluster.servers[A], "partitioned_at_link", None),
    )

    assert harness.next() == _change(2, "y")
    assert harness.watcher.source == A


def test_a_watch_skips_a_server_that_lacks_changes(harness: Harness) -> None:
    harness.set("x", "y", "z")
    harness.next()
    harness.cluster.servers[A].is_down = True
    harness.cluster.servers[B].first_retained_link = 4

    assert [harness.next(), harness.next()] == [_change(2, "y"), _change(3, "z")]
    assert harness.watcher.source == C


def test_lost_changes_are_reported_once_as_missed(harness: Harness) -> None:
    harness.set("x", "y", "z")
    for server in harness.cluster.servers.values():
        server.first_retained_link = 4

    missed = harness.next()
    harness.set("new")

    assert missed == Change(link=3, index=END_OF_LINK, key=None, value="z", missed=True)
    assert harness.next() == _change(4, "new")


def test_watch_follows_a_successor_that_began_below_its_position(harness: Harness) -> None:
    """Only a wrong clock, or a server of an older release, creates such a successor."""
    harness.cluster.set_members(*ALL_ENDPOINTS)
    harness.set("x", "y", "lost")
    assert [harness.next().value for _ in range(3)] == ["x", "y", "lost"]

    def restore() -> None:
        del harness.cluster.links[2:], harness.cluster.snapshots[2:]
        harness.cluster.chain, harness.cluster.predecessor_chain = "second", "first"
        harness.cluster.servers[A].is_down = True
        for server in harness.cluster.servers.values():
            server.first_retained_link = 2

    harness.clock.call_later(10, restore)

    assert harness.next() == Change(link=1, index=END_OF_LINK, key=None, value="x", missed=True)


def test_a_watch_waits_for_an_unreachable_server_before_reporting_a_miss(
    harness: Harness,
) -> None:
    """The unreachable server may still have all the changes."""
    harness.set("x", "y", "z")
    for server in (A, B):
        harness.cluster.servers[server].first_retained_link = 4
    harness.cluster.servers[C].is_down = True
    harness.clock.call_later(2, lambda: setattr(harness.cluster.servers[C], "is_down", False))

    assert harness.next() == _change(1, "x")
    assert harness.watcher.source == C


def test_the_wait_for_an_unreachable_server_is_bounded(harness: Harness) -> None:
    harness.set("x", "y", "z")
    for server in (A, B):
        harness.cluster.servers[server].first_retained_link = 4
    harness.cluster.servers[C].is_down = True

    assert harness.next().missed


def test_a_watch_never_reports_an_older_value(harness: Harness) -> None:
    harness.set("x", "y", "z")
    for _ in range(3):
        harness.next()
    harness.cluster.servers[A].is_down = True
    for server in (B, C):
        harness.cluster.servers[server].partitioned_at_link = 2
        harness.cluster.servers[server].first_retained_link = 9
    harness.clock.call_later(60, lambda: setattr(harness.cluster.servers[A], "is_down", False))
    harness.clock.call_later(60, lambda: harness.set("new"))

    assert harness.next() == _change(4, "new")


def test_a_gap_moves_the_watch_to_another_server(harness: Harness) -> None:
    harness.set("x")
    harness.next()
    harness.backend.connection.output += b"*2\r\n$3\r\ngap\r\n:9\r\n"
    harness.cluster.servers[A].is_watch_stalled = True
    harness.set("y")

    assert harness.next() == _change(2, "y")
    assert harness.watcher.source == B


def test_a_watch_retries_while_all_servers_are_down(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.is_down = True
    harness.clock.call_later(3600, lambda: setattr(harness.cluster.servers[B], "is_down", False))
    harness.set("x")

    assert harness.next() == _change(1, "x")
    assert harness.clock.time == pytest.approx(3700, abs=2)
    assert len(harness.backend.pauses) < 8000


def test_one_key_is_watched_alone() -> None:
    harness = Harness(machine=Dictionary(), key="k")
    harness.cluster.run_as_other_client("MSET", "j", "1", "k", "2")
    harness.cluster.run_as_other_client("DEL", "k")

    assert harness.next() == Change(link=1, index=1, key="k", value="2")
    assert harness.next() == Change(link=2, index=0, key="k", value=None)


def test_a_watch_skips_a_server_of_another_cluster(harness: Harness) -> None:
    harness.set("x")
    harness.next()
    failed_server = harness.cluster.servers[harness.watcher.source or A]
    failed_server.is_down = True
    for server in harness.cluster.servers.values():
        if server is not failed_server:
            server.hello_reply = b"-OTHER server X of cluster other\r\n"
            break
    harness.set("y")

    assert harness.next() == _change(2, "y")


def _wipe(harness: Harness, chain: str) -> None:
    """Close the watch's connection, and give the servers the id *chain* ("" for no chain)."""
    harness.cluster.chain = chain
    if harness.watcher.source is not None:
        harness.backend.connection.is_closed = True


@pytest.mark.parametrize("age_seconds", [0, 10])
@pytest.mark.parametrize("bootstrap_seconds", [0, 10])
def test_a_watch_ends_after_the_servers_were_wiped(
    harness: Harness, age_seconds: float, bootstrap_seconds: float
) -> None:
    harness.cluster.set_members(*ALL_ENDPOINTS)
    harness.set("old")
    harness.next()
    harness.clock.call_later(age_seconds, partial(_wipe, harness, "" if bootstrap_seconds else "2"))
    harness.clock.call_later(
        age_seconds + bootstrap_seconds, lambda: vars(harness.cluster).update(chain="2")
    )
    harness.clock.call_later(age_seconds + bootstrap_seconds, partial(harness.set, "new"))

    with pytest.raises(OtherServerError, match=r"c:3 has the data of another cluster \(2\)"):
        run_blocking(harness.watcher.next_change(harness.clock.time + 60))


def test_a_watch_waits_for_a_server_that_may_still_have_its_chain(harness: Harness) -> None:
    harness.cluster.set_members(*ALL_ENDPOINTS)
    harness.set("x")
    harness.next()
    _wipe(harness, "second")
    harness.cluster.servers[C].is_down = True

    assert run_blocking(harness.watcher.next_change(harness.clock.time + 60)) is None


def test_all_keys_are_watched() -> None:
    harness = Harness(machine=Dictionary())
    harness.cluster.run_as_other_client("MSET", "j", "1", "k", "2")

    assert [harness.next().key, harness.next().key] == ["j", "k"]


@pytest.mark.parametrize("key, value", [("k", "now"), (None, None)])
def test_a_missed_change_has_a_value_only_for_a_single_key(
    key: str | None, value: str | None
) -> None:
    harness = Harness(machine=Dictionary(), key=key)
    harness.cluster.run_as_other_client("SET", "k", "then")
    harness.cluster.run_as_other_client("SET", "k", "now")
    for server in harness.cluster.servers.values():
        server.first_retained_link = 3

    assert harness.next() == Change(link=2, index=END_OF_LINK, key=key, value=value, missed=True)


def test_interruptions_do_not_hide_a_silent_server(harness: Harness) -> None:
    """A task that polls with a short timeout cancels each wait; the silence adds up."""
    harness.set("x")
    harness.next()
    harness.cluster.servers[A].is_watch_stalled = True
    harness.set("y")
    for _ in range(2):
        harness.clock.call_later(1, interrupt)
        with pytest.raises(KeyboardInterrupt):
            harness.next()
    before = harness.clock.time

    assert harness.next() == _change(2, "y")
    assert harness.clock.time == before + SILENCE_SECONDS_MAX - 2


def test_interruption_loses_no_change(harness: Harness) -> None:
    harness.set("x")
    harness.next()
    harness.clock.call_later(0.1, interrupt)
    with pytest.raises(KeyboardInterrupt):
        harness.next()
    harness.set("y")

    assert harness.next() == _change(2, "y")


@pytest.mark.parametrize("seconds", [0.25, 2.125, 7.5])
@pytest.mark.parametrize("fault", ["is_down", "is_hung", "is_watch_stalled", "first_retained_link"])
def test_a_wait_ends_at_its_deadline_and_loses_no_change(
    harness: Harness, fault: str, seconds: float
) -> None:
    for server in harness.cluster.servers.values():
        setattr(server, fault, True)
    until = harness.clock.time + seconds

    assert run_blocking(harness.watcher.next_change(until)) is None
    assert harness.clock.time == pytest.approx(until)

    for server in harness.cluster.servers.values():
        setattr(server, fault, False)
    harness.set("x")
    assert harness.next() == _change(1, "x")


def test_probe_connections_are_closed(harness: Harness) -> None:
    harness.clock.call_later(20, lambda: harness.set("x"))
    harness.next()

    assert (harness.backend.opened, harness.backend.pauses) == ([A], [])
    assert set(harness.probe_backend.opened) == {B, C}
    assert not harness.probe_backend.is_open()


def _starting_link(harness: Harness, key: str | None) -> int:
    session = make_session(harness.backend)
    deadline = harness.clock.time + 1
    execute = partial(session.execute, deadline=deadline)
    return run_blocking(newest_link(session.servers, key, None, execute))


@pytest.mark.parametrize("machine", [None, Dictionary()])
def test_a_watch_starts_after_a_read(machine: StateMachine | None) -> None:
    harness = Harness(machine=machine)

    link = _starting_link(harness, None)

    assert link == len(harness.cluster.links) - 1


class Counter(StateMachine):
    """A state machine whose command table (``forms``) has none of the built-in commands."""

    kind = "counter"
    forms: ClassVar = {"ADD": CommandForm(usage="ADD")}

    @override
    def initial(self) -> int:
        return 0

    @override
    def apply(self, state: int, command: Command) -> tuple[int, int]:
        return state + 1, state + 1


def test_watching_a_key_of_an_unkeyed_machine_is_an_error() -> None:
    harness = Harness(machine=Counter())

    with pytest.raises(CommandError, match="unknown command"):
        _starting_link(harness, "k")


def test_a_machine_without_a_known_read_can_be_watched() -> None:
    harness = Harness(machine=Counter())
    harness.cluster.run_as_other_client("ADD")

    link = _starting_link(harness, None)

    assert link == 1


def test_a_watch_survives_the_loss_of_its_only_known_server() -> None:
    harness = Harness(endpoints=(A,))
    harness.cluster.set_members(A, B, C)
    harness.clock.call_later(10, lambda: setattr(harness.cluster.servers[A], "is_down", True))
    harness.clock.call_later(20, lambda: harness.set("x"))

    assert harness.next() == _change(1, "x")
    assert harness.watcher.source in {B, C}


def test_other_servers_are_rarely_probed_while_changes_arrive(harness: Harness) -> None:
    """Each probe needs a new connection."""
    for second in range(1, 41):
        harness.clock.call_later(second, partial(harness.set, str(second)))

    for _ in range(40):
        harness.next()

    assert len(harness.probe_backend.opened) == 2
