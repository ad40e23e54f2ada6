"""Tests how a client discovers the cluster's members, and how it changes them safely."""

from collections.abc import Iterator
from functools import partial
from itertools import permutations
from typing import Any

import pytest
from tests.client.fake_cluster import (
    A,
    B,
    C,
    FakeClock,
    FakeCluster,
    SocketCluster,
    VirtualBackend,
    make_session,
)

from multipaxos import Store, connect
from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client import CommandError, OtherServerError, RefusedError
from multipaxos.client.member_list import Member, MemberList
from multipaxos.client.servers import Servers
from multipaxos.client.sessions.reconfiguration import ServerOperations, reconfigure, to_charter
from multipaxos.client.sessions.session import DISCOVERY_INTERVAL_SECONDS, FIRST_DISCOVERY_SECONDS
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.charter import CONCURRENT_CHANGE_ERROR, apply_charter_command
from multipaxos.machines.state_machine import Command, Failure

NOT_MEMBER_REPLY = b"-REFUSED:NOT_MEMBER a is not a member of the cluster: ask b or c\r\n"


class Harness:
    """A fake cluster of a, b and c, and a client that is configured with only a's address."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.cluster.set_members(A, B, C)
        self.clock = FakeClock()
        self.backend = VirtualBackend(self.cluster, self.clock)
        self.session = make_session(self.backend, A)

    def set(self, text: str) -> Outcome:
        """Write *text*, and return the outcome."""
        deadline = self.clock.time + 6
        return run_blocking(self.session.execute(("SET", text), deadline=deadline))

    def member_query_count(self) -> int:
        """Return how often the members were asked for."""
        servers = self.cluster.servers.values()
        return sum(request[1:2] == ["MEMBERS"] for server in servers for request in server.received)


# ---------------------------------------------------------------------------------------- discovery


def test_a_client_survives_the_loss_of_its_only_known_server() -> None:
    harness = Harness()
    harness.set("x")
    harness.clock.time += FIRST_DISCOVERY_SECONDS
    harness.set("y")
    harness.cluster.servers[A].is_down = True

    assert harness.set("z") == Chosen(link=3, result=True)


def test_members_are_refreshed_periodically() -> None:
    harness = Harness()
    harness.set("x")
    assert harness.member_query_count() == 0

    for _ in range(20):
        harness.clock.time += DISCOVERY_INTERVAL_SECONDS / 10
        harness.set("y")

    assert harness.member_query_count() == 2


def test_a_removed_server_redirects_its_clients_to_the_members() -> None:
    harness = Harness()
    harness.cluster.servers[A].scripted_replies.append(NOT_MEMBER_REPLY)

    assert harness.set("x") == Chosen(link=1, result=True)

    assert harness.backend.opened == [A, B]


def test_a_server_that_stops_after_redirecting_is_skipped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = Harness()
    harness.session = make_session(harness.backend, A, B)
    harness.cluster.servers[A].scripted_replies.append(NOT_MEMBER_REPLY)
    monkeypatch.setattr(
        harness.cluster, "member_list", lambda server: setattr(server, "is_down", True)
    )

    assert harness.set("x") == Chosen(link=1, result=True)


def test_a_client_works_with_servers_that_list_no_members() -> None:
    """Servers of early releases have no member list."""
    harness = Harness()
    harness.cluster = harness.backend.cluster = FakeCluster()
    harness.set("x")
    harness.clock.time += FIRST_DISCOVERY_SECONDS

    assert harness.set("y") == Chosen(link=2, result=True)


def test_another_chain_is_refused_unless_it_is_a_successor() -> None:
    """What the client holds, such as a fencing token, means nothing on an unrelated chain."""
    harness = Harness()
    harness.set("x")
    harness.clock.time += FIRST_DISCOVERY_SECONDS
    harness.set("y")

    harness.cluster.chain, harness.cluster.predecessor_chain = "second", "first"
    harness.clock.time += DISCOVERY_INTERVAL_SECONDS
    assert isinstance(harness.set("z"), Chosen)

    harness.cluster.chain, harness.cluster.predecessor_chain = "third", ""
    harness.clock.time += DISCOVERY_INTERVAL_SECONDS
    with pytest.raises(OtherServerError, match=r"another cluster \(third\) than this client"):
        harness.set("z")


@pytest.mark.parametrize(
    "chain, succeeds, link, is_followed",
    [
        ("first.c", "first.b", 7, True),  # Its clock was wrong, but it names its predecessor.
        ("first.c", "first", 300, True),  # The same backup again, or an older one.
        ("first.d", "first.c", 300, True),  # The client slept through a recovery.
        ("first.a", "first", 100, False),
        ("first", "", 300, False),
        ("other.a", "other", 300, False),
    ],
)
def test_client_follows_later_chains_of_the_same_origin(
    chain: str, succeeds: str, link: int, is_followed: bool
) -> None:
    servers = Servers([A])
    assert servers.adopt_chain("first.b", predecessor="first", link=200)

    assert servers.adopt_chain(chain, predecessor=succeeds, link=link) is is_followed
    assert servers.chain == (chain if is_followed else "first.b")


def test_links_of_a_refused_chain_do_not_advance_the_progress() -> None:
    """A request carries the link that its client has seen. If too high, it may be applied twice."""
    harness = Harness()
    harness.clock.time += FIRST_DISCOVERY_SECONDS
    harness.set("x")
    harness.cluster.chain = "other"
    harness.cluster.run_as_other_client("SET", "y")
    harness.clock.time += DISCOVERY_INTERVAL_SECONDS

    with pytest.raises(OtherServerError):
        harness.set("z")

    assert harness.session.progress.link == 2


# ---------------------------------------------------------------------------------- reconfiguration


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    """Yield three servers that know that they are the members."""
    cluster = SocketCluster(A, B, C)
    cluster.set_members(A, B, C)
    yield cluster
    cluster.close()


@pytest.fixture
def value(cluster: SocketCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    """Yield a client with a short timeout for probing members, and a long one for requests."""
    monkeypatch.setattr(
        "multipaxos.client.sessions.reconfiguration.PROBE_TIMEOUT_SECONDS_MAX", 0.25
    )
    with connect("a:1", open_socket=cluster.connect, timeout_seconds=600) as value:
        yield value


def test_members_and_rules_can_be_read_and_changed(value: Store) -> None:
    assert value.add_member("d", peer="d:9", client="d:4") == 1
    assert [(m.uid, m.votes) for m in value.members()] == [
        ("a", True),
        ("b", True),
        ("c", True),
        ("d", False),
    ]
    value.remove_member("d")
    value.replace_member("c", "e", peer="e:9", client="e:4")
    assert [(m.uid, m.replaces) for m in value.members()][-1] == ("e", "c")

    # This setting limits the client sessions that servers keep to deduplicate retries.
    assert value.rules()["sessions_max"] == 256
    value.set_rule("sessions_max", 300)
    assert value.rules()["sessions_max"] == 300


@pytest.mark.slow
@pytest.mark.parametrize("force", [False, True])
def test_a_second_change_is_refused_until_the_first_is_over(value: Store, force: bool) -> None:
    """Together, two changes could leave fewer voters than either operator intended."""
    options: dict[str, Any] = {"peer": "f:9", "client": "f:4", "force": force}
    value.replace_member("b", "e", peer="e:9", client="e:4")

    for second in (
        partial(value.remove_member, "c", force=force),
        partial(value.add_member, "f", **options),
        partial(value.replace_member, "e", "f", **options),
    ):
        with pytest.raises(RefusedError, match=r"is pending .* e is to replace b"):
            second()
    value.set_rule("sessions_max", 300, force=force)
    value.remove_member("e", force=force)
    value.remove_member("c", force=force)

    assert [member.uid for member in value.members()] == ["a", "b"]


def test_an_invalid_change_is_refused_with_the_reason(value: Store) -> None:
    with pytest.raises(CommandError, match="there is no member x: the members are a, b, c"):
        value.remove_member("x")
    with pytest.raises(CommandError, match="a is a member already"):
        value.add_member("a", peer="d:9", client="d:4")


def test_a_change_that_would_lose_the_quorum_is_refused(
    cluster: SocketCluster, value: Store
) -> None:
    cluster.kill(C)

    with pytest.raises(
        RefusedError, match="after this change: 2 of a, c must answer, and c does not"
    ):
        value.remove_member("b")
    value.remove_member("c")

    assert [member.uid for member in value.members()] == ["a", "b"]


def test_force_skips_the_quorum_check(cluster: SocketCluster, value: Store) -> None:
    cluster.kill(C)

    value.remove_member("b", force=True)

    assert [member.uid for member in value.members()] == ["a", "c"]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["lost state", "behind"])
def test_member_that_cannot_vote_does_not_count(
    cluster: SocketCluster, value: Store, fault: str
) -> None:
    if fault == "lost state":
        cluster.members_without_state.add("c")
    else:
        cluster.link_by_member |= {"a": 5000, "b": 5000, "c": 7}

    with pytest.raises(RefusedError, match=r"c has lost its state|c is far behind, at link 7"):
        value.remove_member("b")


class ChangingMembershipServer:
    """A server whose membership changes after the client has read it."""

    def __init__(self, *member_lists: MemberList) -> None:
        self.member_lists = list(member_lists)
        self.commands: list[Command] = []

    async def fetch_members(self, *, probes_peers: bool) -> MemberList:
        assert not probes_peers
        return self.member_lists.pop(0)

    async def execute(self, command: Command) -> Outcome:
        """Refuse a change unless it is based on the membership of link 5."""
        self.commands.append(command)
        membership_version = command[3]
        is_late = membership_version != "5"
        text = CONCURRENT_CHANGE_ERROR.format(5)
        return Chosen(link=6, result=Failure(text) if is_late else True)

    async def pause(self, seconds: float) -> None:
        """Let no time pass."""
        assert seconds > 0

    def remove_b(self) -> int:
        """Return the link in which B is removed."""
        operations = ServerOperations(self.fetch_members, self.execute, self.pause)
        change = ("MEMBERS", "REMOVE", "B")
        return run_blocking(reconfigure(operations, change, force=True, probe_timeout_seconds=1))


def member_list(since: int, *members: str) -> MemberList:
    """Return a member list in which uppercase names vote, and lowercase names are pending."""
    return MemberList(
        uid="A",
        cluster="main",
        chain="first",
        succeeds="",
        link=since,
        since=since,
        members=tuple(
            Member(
                uid=uid.upper(),
                votes=uid.isupper(),
                replaces=None,
                peer=None,
                client=None,
                link=None,
                silent_seconds=None,
            )
            for uid in members
        ),
        rules={"sessions_max": 7},
    )


def test_a_change_is_retried_if_only_a_pending_member_joined() -> None:
    server = ChangingMembershipServer(member_list(3, "A", "b"), member_list(5, "A", "B"))

    link = server.remove_b()

    assert link == 6
    assert [command[3] for command in server.commands] == ["3", "5"]


def test_a_change_is_not_retried_after_a_concurrent_change() -> None:
    server = ChangingMembershipServer(member_list(3, "A", "B"), member_list(5, "A", "B", "c"))

    with pytest.raises(CommandError, match="the members or rules changed at link 5"):
        server.remove_b()


CHANGES = [("ADD", "D", "d:9", "d:4"), ("REPLACE", "B", "E", "e:9", "e:4"), ("REMOVE", "C")]


@pytest.mark.parametrize("first, second", [*permutations(CHANGES, 2)])
def test_only_one_of_two_concurrent_membership_changes_is_applied(
    first: Command, second: Command
) -> None:
    """Each change is conditional on the version of the membership that its client checked."""
    before = member_list(3, "A", "B", "C")
    charter, _ = apply_charter_command(
        to_charter(before), 5, ("MULTIPAXOS", "MEMBERS", first[0], "3", *first[1:])
    )
    assert charter is not None
    after = member_list(
        5, *(member.uid if member.birth else member.uid.lower() for member in charter.members)
    )
    server = ChangingMembershipServer(before, after)

    async def execute(command: Command) -> Outcome:
        return Chosen(link=6, result=apply_charter_command(charter, 6, command)[1])

    operations = ServerOperations(server.fetch_members, execute, server.pause)
    with pytest.raises(CommandError, match="changed at link 5"):
        run_blocking(
            reconfigure(operations, ("MEMBERS", *second), force=True, probe_timeout_seconds=1)
        )
