"""The core of a watch: each change once, in order, from whichever server has it; virtual time."""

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
    """A cluster, a clock, and a watch that begins behind link 0."""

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
        session, probe_session = (
            make_session(backend, servers=servers) for backend in (self.backend, self.probe_backend)
        )
        self.progress = servers.progress
        self.watcher = FailoverWatcher(
            session,
            probe_session,
            WatchTarget(key, key or "", wants_bytes=False),
            WatchPosition(0, 0, END_OF_LINK),
        )

    def next(self) -> Change:
        """Return the next change."""
        change = run_blocking(self.watcher.next_change())
        assert change is not None
        return change

    def set(self, *values: str) -> None:
        """Let another client set the register to one value after the other."""
        for value in values:
            self.cluster.run_as_other_client("SET", value)


@pytest.fixture
def scene() -> Harness:
    """Return a register of three servers, and a watch."""
    return Harness()


def _change(link: int, value: str, index: int = 0) -> Change:
    return Change(link=link, index=index, key=None, value=value)


def test_changes_come_in_order(scene: Harness) -> None:
    """What was set since the watch began is told, in the order of the chain."""
    scene.set("x", "y")

    assert [scene.next(), scene.next()] == [_change(1, "x"), _change(2, "y")]


def test_an_unchanged_value_is_not_reported(scene: Harness) -> None:
    """To set the value that is there is no change."""
    scene.set("x", "x", "y")

    assert [scene.next().link, scene.next().link] == [1, 3]


@pytest.mark.slow
def test_an_idle_watch_stays_on_its_server(scene: Harness) -> None:
    """Heartbeats keep it there for hours."""
    scene.clock.call_later(7200, lambda: scene.set("x"))

    assert scene.next() == _change(1, "x")
    assert scene.watcher.source == A
    assert scene.backend.opened.count(A) == 1


def test_a_heartbeat_advances_the_position() -> None:
    """After a move, the changes of other keys need not be scanned again."""
    harness = Harness(machine=Dictionary(), key="k")
    harness.cluster.run_as_other_client("SET", "other", "1")
    positions: list[tuple[int, int]] = []
    harness.clock.call_later(10, lambda: positions.append(harness.watcher.position[1:]))
    harness.clock.call_later(20, lambda: harness.cluster.run_as_other_client("SET", "k", "2"))

    assert harness.next().link == 2
    assert positions == [(1, END_OF_LINK)]


def test_a_watch_leaves_a_silent_server(scene: Harness) -> None:
    """No beat for some seconds: the server is dead, or cut off; the next one goes on."""
    scene.set("x")
    scene.next()
    scene.cluster.servers[A].is_watch_stalled = True
    scene.set("y")
    before = scene.clock.time

    assert scene.next() == _change(2, "y")
    assert scene.watcher.source == B
    assert scene.clock.time == before + SILENCE_SECONDS_MAX


def test_closed_connection_is_noticed_at_once(scene: Harness) -> None:
    """A server that dies costs no change and no time."""
    scene.set("x", "y")
    scene.next()
    scene.cluster.servers[A].is_down = True
    before = scene.clock.time

    assert scene.next() == _change(2, "y")
    assert scene.clock.time == before


def test_a_change_from_two_servers_is_reported_once(scene: Harness) -> None:
    """After a move, changes before the watch's position are skipped."""
    scene.set("x", "y")
    scene.next()
    scene.watcher.position = WatchPosition(0, 2, 0)

    scene.clock.call_later(1, lambda: scene.set("z"))

    assert scene.next() == _change(3, "z")


def test_a_watch_leaves_a_partitioned_server(scene: Harness) -> None:
    """Its heartbeats continue, but the chain has moved on without it."""
    scene.set("x")
    scene.next()
    scene.cluster.servers[A].partitioned_at_link = 2
    scene.clock.call_later(10, lambda: scene.set("y"))

    change = scene.next()

    assert change == _change(2, "y")
    assert scene.watcher.source != A
    assert scene.clock.time < 100 + 10 + BEHIND_SECONDS_MAX + 5


def test_progress_from_other_sessions_reveals_a_partitioned_server(scene: Harness) -> None:
    """The watch goes to the server that was heard to be ahead."""
    scene.set("x")
    scene.next()
    scene.cluster.servers[A].partitioned_at_link = scene.cluster.servers[B].partitioned_at_link = 2
    scene.set("y")
    scene.progress.observe(3, C)

    assert scene.next() == _change(2, "y")
    assert scene.watcher.source == C


def test_a_watch_stays_on_a_server_that_lags_briefly(scene: Harness) -> None:
    """Servers learn at slightly different times: that is no reason to move."""
    scene.set("x")
    scene.next()
    scene.cluster.servers[A].partitioned_at_link = 2
    scene.set("y")
    scene.progress.observe(3, B)
    scene.clock.call_later(
        BEHIND_SECONDS_MAX - 1,
        lambda: setattr(scene.cluster.servers[A], "partitioned_at_link", None),
    )

    assert scene.next() == _change(2, "y")
    assert scene.watcher.source == A


def test_a_watch_skips_a_server_that_lacks_changes(scene: Harness) -> None:
    """A server that was restarted does not have all changes; another does, and none is missed."""
    scene.set("x", "y", "z")
    scene.next()
    scene.cluster.servers[A].is_down = True
    scene.cluster.servers[B].first_retained_link = 4

    assert [scene.next(), scene.next()] == [_change(2, "y"), _change(3, "z")]
    assert scene.watcher.source == C


def test_lost_changes_are_reported_once_as_missed(scene: Harness) -> None:
    """If no server has them, one change says so, with the current value."""
    scene.set("x", "y", "z")
    for server in scene.cluster.servers.values():
        server.first_retained_link = 4

    missed = scene.next()
    scene.set("new")

    assert missed == Change(link=3, index=END_OF_LINK, key=None, value="z", missed=True)
    assert scene.next() == _change(4, "new")


def test_watch_follows_a_successor_that_began_below_its_position(scene: Harness) -> None:
    """That takes a wrong clock, or a server of an older version."""
    scene.cluster.set_members(*ALL_ENDPOINTS)
    scene.set("x", "y", "lost")
    assert [scene.next().value for _ in range(3)] == ["x", "y", "lost"]

    def restore() -> None:
        del scene.cluster.links[2:], scene.cluster.snapshots[2:]
        scene.cluster.chain, scene.cluster.predecessor_chain = "second", "first"
        scene.cluster.servers[A].is_down = True
        for server in scene.cluster.servers.values():
            server.first_retained_link = 2

    scene.clock.call_later(10, restore)

    assert scene.next() == Change(link=1, index=END_OF_LINK, key=None, value="x", missed=True)


def test_a_watch_waits_for_an_unreachable_server_before_reporting_a_miss(
    scene: Harness,
) -> None:
    """The one that does not answer may be the one that has them all."""
    scene.set("x", "y", "z")
    for server in (A, B):
        scene.cluster.servers[server].first_retained_link = 4
    scene.cluster.servers[C].is_down = True
    scene.clock.call_later(2, lambda: setattr(scene.cluster.servers[C], "is_down", False))

    assert scene.next() == _change(1, "x")
    assert scene.watcher.source == C


def test_the_wait_for_an_unreachable_server_is_bounded(scene: Harness) -> None:
    """After some seconds the watch goes on with what there is."""
    scene.set("x", "y", "z")
    for server in (A, B):
        scene.cluster.servers[server].first_retained_link = 4
    scene.cluster.servers[C].is_down = True

    assert scene.next().missed


def test_a_watch_never_reports_an_older_value(scene: Harness) -> None:
    """Not even after missed changes, from a server that is behind."""
    scene.set("x", "y", "z")
    for _ in range(3):
        scene.next()
    scene.cluster.servers[A].is_down = True
    for server in (B, C):
        scene.cluster.servers[server].partitioned_at_link = 2
        scene.cluster.servers[server].first_retained_link = 9
    scene.clock.call_later(60, lambda: setattr(scene.cluster.servers[A], "is_down", False))
    scene.clock.call_later(60, lambda: scene.set("new"))

    assert scene.next() == _change(4, "new")


def test_a_gap_moves_the_watch_to_another_server(scene: Harness) -> None:
    """A server that finds that it skips links says so, and another one goes on."""
    scene.set("x")
    scene.next()
    scene.backend.connection.output += b"*2\r\n$3\r\ngap\r\n:9\r\n"
    scene.cluster.servers[A].is_watch_stalled = True
    scene.set("y")

    assert scene.next() == _change(2, "y")
    assert scene.watcher.source == B


def test_a_watch_retries_while_all_servers_are_down(scene: Harness) -> None:
    """It pauses between the attempts."""
    for server in scene.cluster.servers.values():
        server.is_down = True
    scene.clock.call_later(3600, lambda: setattr(scene.cluster.servers[B], "is_down", False))
    scene.set("x")

    assert scene.next() == _change(1, "x")
    assert scene.clock.time == pytest.approx(3700, abs=2)
    assert len(scene.backend.pauses) < 8000


def test_one_key_is_watched_alone() -> None:
    """A watch of a key hears of no other; a deleted key has no value."""
    harness = Harness(machine=Dictionary(), key="k")
    harness.cluster.run_as_other_client("MSET", "j", "1", "k", "2")
    harness.cluster.run_as_other_client("DEL", "k")

    assert harness.next() == Change(link=1, index=1, key="k", value="2")
    assert harness.next() == Change(link=2, index=0, key="k", value=None)


def test_a_watch_skips_a_server_of_another_cluster(scene: Harness) -> None:
    """Another server at one of the addresses is as good as none: the others have the changes."""
    scene.set("x")
    scene.next()
    failed_server = scene.cluster.servers[scene.watcher.source or A]
    failed_server.is_down = True
    for server in scene.cluster.servers.values():
        if server is not failed_server:
            server.hello_reply = b"-OTHER server X of cluster other\r\n"
            break
    scene.set("y")

    assert scene.next() == _change(2, "y")


def _wipe(harness: Harness, chain: str) -> None:
    """End the watch's connection, and let the servers have *chain*; none if it is empty."""
    harness.cluster.chain = chain
    if harness.watcher.source is not None:
        harness.backend.connection.is_closed = True


@pytest.mark.parametrize("age_seconds", [0, 10])
@pytest.mark.parametrize("founding_seconds", [0, 10])
def test_a_watch_ends_after_the_servers_were_wiped(
    scene: Harness, age_seconds: float, founding_seconds: float
) -> None:
    """It takes nothing from the new chain, nor from a server that has none yet."""
    scene.cluster.set_members(*ALL_ENDPOINTS)
    scene.set("old")
    scene.next()
    scene.clock.call_later(age_seconds, partial(_wipe, scene, "" if founding_seconds else "2"))
    scene.clock.call_later(
        age_seconds + founding_seconds, lambda: vars(scene.cluster).update(chain="2")
    )
    scene.clock.call_later(age_seconds + founding_seconds, partial(scene.set, "new"))

    with pytest.raises(OtherServerError, match=r"c:3 has the data of another cluster \(2\)"):
        run_blocking(scene.watcher.next_change(scene.clock.time + 60))


def test_a_watch_waits_for_a_server_that_may_still_have_its_chain(scene: Harness) -> None:
    """Like any call, it gives up only if all servers are strangers."""
    scene.cluster.set_members(*ALL_ENDPOINTS)
    scene.set("x")
    scene.next()
    _wipe(scene, "second")
    scene.cluster.servers[C].is_down = True

    assert run_blocking(scene.watcher.next_change(scene.clock.time + 60)) is None


def test_all_keys_are_watched() -> None:
    """Without a key, each change has its own."""
    harness = Harness(machine=Dictionary())
    harness.cluster.run_as_other_client("MSET", "j", "1", "k", "2")

    assert [harness.next().key, harness.next().key] == ["j", "k"]


@pytest.mark.parametrize("key, value", [("k", "now"), (None, None)])
def test_a_missed_change_has_a_value_only_for_a_single_key(
    key: str | None, value: str | None
) -> None:
    """A watch on the whole dictionary learns only that something was missed."""
    harness = Harness(machine=Dictionary(), key=key)
    harness.cluster.run_as_other_client("SET", "k", "then")
    harness.cluster.run_as_other_client("SET", "k", "now")
    for server in harness.cluster.servers.values():
        server.first_retained_link = 3

    assert harness.next() == Change(link=2, index=END_OF_LINK, key=key, value=value, missed=True)


def test_interruptions_do_not_hide_a_silent_server(scene: Harness) -> None:
    """A task that polls with a short timeout cancels each wait; the silence adds up."""
    scene.set("x")
    scene.next()
    scene.cluster.servers[A].is_watch_stalled = True
    scene.set("y")
    for _ in range(2):
        scene.clock.call_later(1, interrupt)
        with pytest.raises(KeyboardInterrupt):
            scene.next()
    before = scene.clock.time

    assert scene.next() == _change(2, "y")
    assert scene.clock.time == before + SILENCE_SECONDS_MAX - 2


def test_interruption_loses_no_change(scene: Harness) -> None:
    """Whoever stops waiting can wait again: nothing is lost or told twice."""
    scene.set("x")
    scene.next()
    scene.clock.call_later(0.1, interrupt)
    with pytest.raises(KeyboardInterrupt):
        scene.next()
    scene.set("y")

    assert scene.next() == _change(2, "y")


@pytest.mark.parametrize("seconds", [0.25, 2.125, 7.5])
@pytest.mark.parametrize("fault", ["is_down", "is_hung", "is_watch_stalled", "first_retained_link"])
def test_a_wait_ends_at_its_deadline_and_loses_no_change(
    scene: Harness, fault: str, seconds: float
) -> None:
    """Whatever the watch is busy with just then."""
    for server in scene.cluster.servers.values():
        setattr(server, fault, True)
    until = scene.clock.time + seconds

    assert run_blocking(scene.watcher.next_change(until)) is None
    assert scene.clock.time == pytest.approx(until)

    for server in scene.cluster.servers.values():
        setattr(server, fault, False)
    scene.set("x")
    assert scene.next() == _change(1, "x")


def test_probe_connections_are_closed(scene: Harness) -> None:
    """The watch checks the progress of other servers over temporary connections."""
    scene.clock.call_later(20, lambda: scene.set("x"))
    scene.next()

    assert (scene.backend.opened, scene.backend.pauses) == ([A], [])
    assert set(scene.probe_backend.opened) == {B, C}
    assert not scene.probe_backend.is_open()


def _starting_link(harness: Harness, key: str | None) -> int:
    session, deadline = make_session(harness.backend), harness.clock.time + 1
    execute = partial(session.execute, deadline=deadline)
    return run_blocking(newest_link(session.servers, key, None, execute))


@pytest.mark.parametrize("machine", [None, Dictionary()])
def test_a_watch_starts_after_a_read(machine: StateMachine | None) -> None:
    """Any state machine can be watched whole: a read gives the starting link."""
    harness = Harness(machine=machine)

    link = _starting_link(harness, None)

    assert link == len(harness.cluster.links) - 1


class Counter(StateMachine):
    """Has no command of the built-in kinds."""

    kind = "counter"
    forms: ClassVar = {"ADD": CommandForm(usage="ADD")}

    @override
    def initial(self) -> int:
        return 0

    @override
    def apply(self, state: int, command: Command) -> tuple[int, int]:
        return state + 1, state + 1


def test_watching_a_key_of_an_unkeyed_machine_is_an_error() -> None:
    """What cannot be read cannot be watched; the error is the server's."""
    harness = Harness(machine=Counter())

    with pytest.raises(CommandError, match="unknown command"):
        _starting_link(harness, "k")


def test_a_machine_without_a_known_read_can_be_watched() -> None:
    """The watch starts after the links known to be decided, so it misses nothing new."""
    harness = Harness(machine=Counter())
    harness.cluster.run_as_other_client("ADD")

    link = _starting_link(harness, None)

    assert link == 1


def test_a_watch_survives_the_loss_of_its_only_known_server() -> None:
    """While it waits, it learns who the other members are."""
    harness = Harness(endpoints=(A,))
    harness.cluster.set_members(A, B, C)
    harness.clock.call_later(10, lambda: setattr(harness.cluster.servers[A], "is_down", True))
    harness.clock.call_later(20, lambda: harness.set("x"))

    assert harness.next() == _change(1, "x")
    assert harness.watcher.source in {B, C}


def test_other_servers_are_rarely_probed_while_changes_arrive(scene: Harness) -> None:
    """Each comparison takes a new connection."""
    for second in range(1, 41):
        scene.clock.call_later(second, partial(scene.set, str(second)))

    for _ in range(40):
        scene.next()

    assert len(scene.probe_backend.opened) == 2
