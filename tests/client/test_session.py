"""
Tests ``ClientSession``, the core of the client: retries, failover, request ids and outcomes.

The virtual clock starts at 100. The fake servers record a proposal as ``[client id, sequence
number, link, *command]``, where the link is the earliest that can contain the request.
"""

import json
from math import inf

import pytest
from tests.client.fake_cluster import (
    ALL_ENDPOINTS,
    DROP_REQUEST,
    HANG,
    LOSE_REPLY,
    A,
    B,
    C,
    FakeClock,
    FakeCluster,
    VirtualBackend,
    interrupt,
    make_session,
)

from multipaxos.chain.links import NOT_PROPOSED, Chosen, Outcome, Refused, Unknown
from multipaxos.chain.outcomes import OVERLOADED
from multipaxos.client.errors import (
    AuthenticationError,
    ClosedError,
    CommandError,
    NotReachableError,
)
from multipaxos.client.servers import Endpoint, Servers
from multipaxos.client.sessions.session import IDLE_SECONDS_MAX, ClientSession
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.wire import Request, encode_resp
from multipaxos.machines.dictionary import Dictionary

TIMEOUT_SECONDS = 6.0


class Harness:
    """A cluster, a clock, and one client session."""

    def __init__(self, *endpoints: Endpoint, password: str | None = None) -> None:
        self.cluster = FakeCluster(*endpoints)
        self.clock = FakeClock()
        self.backend = VirtualBackend(self.cluster, self.clock)
        self.session = make_session(self.backend, *endpoints, password=password)

    def execute(self, *command: str | bytes) -> Outcome:
        """Execute *command* with the default timeout, and return its outcome."""
        deadline = self.clock.time + TIMEOUT_SECONDS
        return run_blocking(self.session.execute(command, deadline=deadline))

    def proposals(self) -> list[list[str]]:
        """Return the proposals that all servers have received."""
        return [
            proposal
            for server in self.cluster.servers.values()
            for proposal in server.received_proposals()
        ]


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_request_is_chosen_by_the_first_server(harness: Harness) -> None:
    assert harness.execute("SET", "x") == Chosen(link=1, result=True)
    assert harness.execute("GET") == Chosen(link=2, result="x")

    assert harness.backend.opened == [A]
    received = [request[1] for request in harness.cluster.servers[A].received]
    assert received == ["HELLO", "CODES", "PROPOSE", "PROPOSE"]


@pytest.mark.parametrize(
    "error, sequences",
    [
        ("REFUSED:BUSY in other words", "11"),
        ("REFUSED:NOT_MEMBER in other words", "11"),
        ("UNKNOWN:FORGOTTEN in other words", "1"),
        ("UNKNOWN:SUPERSEDED in other words", "1"),
        ("UNKNOWN:NOT_PROPOSED in other words", "12"),
        ("REFUSED:LATER busy, with a code of a later release", "1"),
        ("UNKNOWN:LATER it waited so long, with a code of a later release", "11"),
    ],
)
def test_the_code_of_an_error_decides_on_a_retry(
    harness: Harness, error: str, sequences: str
) -> None:
    """*sequences* has one digit for each attempt: its sequence number."""
    harness.cluster.servers[A].scripted_replies.append(f"-{error}\r\n".encode())

    harness.execute("SET", "x")

    assert "".join(request[1] for request in harness.proposals()) == sequences


def test_a_request_carries_the_newest_known_link_in_progress() -> None:
    harness = Harness()
    harness.cluster.links += [()] * 41
    harness.cluster.snapshots += [harness.cluster.snapshots[0]] * 41

    harness.execute("SET", "x")
    harness.execute("SET", "y")

    assert harness.proposals() == [["c", "1", "42", "SET", "x"], ["c", "2", "43", "SET", "y"]]


def test_sessions_share_the_newest_known_link() -> None:
    harness = Harness()
    servers = Servers(ALL_ENDPOINTS)
    first, second = (make_session(harness.backend, servers=servers) for _ in range(2))
    run_blocking(first.execute(("SET", "x"), deadline=200))
    harness.cluster.servers[A].partitioned_at_link = 1  # A sees no link from this one on.

    run_blocking(second.execute(("SET", "y"), deadline=200))

    assert harness.proposals()[1][2] == "2"


@pytest.mark.parametrize(
    "fault", [LOSE_REPLY, DROP_REQUEST, HANG, b"-UNKNOWN no idea\r\n", b"*bad*\r\n", b"+OK\r\n"]
)
def test_retry_goes_to_the_next_server_under_the_same_id(harness: Harness, fault: bytes) -> None:
    harness.cluster.servers[A].scripted_replies.append(fault)

    outcome = harness.execute("SET", "x")

    assert outcome == Chosen(link=1, result=True)
    assert len(list(harness.cluster.changes())) == 1
    assert (
        harness.cluster.servers[A].received_proposals()
        == harness.cluster.servers[B].received_proposals()
    )


def test_a_retry_carries_the_same_link_number_as_the_first_attempt(harness: Harness) -> None:
    harness.cluster.servers[A].scripted_replies.append(LOSE_REPLY)
    harness.clock.call_later(0, lambda: None)

    harness.execute("SET", "x")

    assert {request[2] for request in harness.proposals()} == {"1"}


def test_a_hung_server_uses_only_its_share_of_the_timeout(harness: Harness) -> None:
    harness.cluster.servers[A].is_hung = True

    outcome = harness.execute("SET", "x")

    assert outcome == Chosen(link=1, result=True)
    assert harness.clock.time == 100 + TIMEOUT_SECONDS / 3


@pytest.mark.parametrize("endpoints", [(A,), ALL_ENDPOINTS])
def test_without_retries_the_last_server_gets_all_the_time(endpoints: tuple[Endpoint, ...]) -> None:
    """A login may be slow, and no later round would wait longer for it."""
    harness = Harness(*endpoints)
    for server in harness.cluster.servers.values():
        server.is_hung = True
    deadline = harness.clock.time + 10

    with pytest.raises(NotReachableError):
        run_blocking(harness.session.connect_without_retry(deadline=deadline))

    assert harness.clock.time == deadline


def test_a_server_that_hangs_in_the_handshake_gets_no_request(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.is_hung = True

    with pytest.raises(NotReachableError, match="a:1: no answer in time; b:2: no answer in time"):
        harness.execute("SET", "x")

    assert harness.proposals() == []


def test_an_unsent_request_is_not_unknown(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_request = harness.session.make_request

    def close_first(command: tuple[str, ...]) -> Request:
        harness.backend.close()
        return make_request(command)

    monkeypatch.setattr(harness.session, "make_request", close_first)

    with pytest.raises(ClosedError):
        harness.execute("SET", "x")
    assert (harness.session.sequence, harness.proposals()) == (1, [])


def test_failed_server_is_not_preferred_any_more() -> None:
    harness = Harness()
    servers = Servers(ALL_ENDPOINTS)
    harness.cluster.servers[A].is_hung = True
    first, second = (make_session(harness.backend, servers=servers) for _ in range(2))
    run_blocking(first.execute(("SET", "x"), deadline=harness.clock.time + 3))
    before = harness.clock.time

    run_blocking(second.execute(("SET", "y"), deadline=harness.clock.time + 3))

    assert harness.clock.time == before


def test_no_reachable_server_raises_not_reachable(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.is_down = True

    with pytest.raises(NotReachableError, match="a:1: Connection refused; b:2: Connection refused"):
        harness.execute("SET", "x")

    assert harness.clock.time <= 100 + TIMEOUT_SECONDS
    assert harness.session.sequence == 0


def test_server_that_comes_back_in_time_is_found(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.is_down = True
    harness.clock.call_later(3, lambda: setattr(harness.cluster.servers[C], "is_down", False))

    assert harness.execute("SET", "x") == Chosen(link=1, result=True)


def test_the_backoff_grows_and_stays_short(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.is_down = True

    with pytest.raises(NotReachableError):
        harness.execute("SET", "x")

    pauses = harness.backend.pauses
    assert pauses[0] <= 0.02
    assert pauses[3] > pauses[0]
    assert max(pauses) <= 0.5
    assert len(set(pauses)) == len(pauses)


def test_the_outcome_is_unknown_once_an_attempt_was_sent(harness: Harness) -> None:
    """A request that was sent once may be chosen at any time: no later failure takes that back."""
    harness.cluster.servers[A].scripted_replies.append(HANG)
    for uid in (B, C):
        harness.cluster.servers[uid].is_down = True
    harness.clock.call_later(1, lambda: setattr(harness.cluster.servers[A], "is_down", True))

    outcome = harness.execute("SET", "x")

    assert isinstance(outcome, Unknown)
    assert "b:2: Connection refused" in outcome.reason


def test_a_refusal_after_an_unanswered_attempt_is_unknown(harness: Harness) -> None:
    """The server that did not answer may have proposed the request."""
    harness.cluster.servers[A].scripted_replies.append(HANG)
    for _ in range(50):
        for uid in ALL_ENDPOINTS:
            harness.cluster.servers[uid].scripted_replies.append(
                b"-REFUSED the value is too large\r\n"
            )

    assert isinstance(harness.execute("SET", "x"), Unknown)


def test_first_refusal_is_final(harness: Harness) -> None:
    harness.cluster.servers[A].scripted_replies.append(b"-REFUSED the value is too large\r\n")

    assert harness.execute("SET", "x") == Refused(reason="the value is too large")
    assert len(harness.proposals()) == 1


def test_a_bulk_length_error_is_reported_as_too_large(harness: Harness) -> None:
    reply = b"-ERR Protocol error: invalid bulk length\r\n"
    harness.cluster.servers[A].scripted_replies.append(reply)

    outcome = harness.execute("SET", "x")

    assert isinstance(outcome, Refused)
    assert outcome.reason.startswith("the value is too large: ")


def test_a_busy_server_is_skipped_after_a_pause(harness: Harness) -> None:
    harness.cluster.servers[A].scripted_replies.append(
        b"-REFUSED:BUSY busy: 200 updates wait already\r\n"
    )

    assert harness.execute("SET", "x") == Chosen(link=1, result=True)
    assert len(harness.backend.pauses) == 1
    assert harness.session.server == B


def test_a_server_that_refuses_in_an_overload_is_asked_again(harness: Harness) -> None:
    refusal = f"-REFUSED:BUSY {OVERLOADED.reason}\r\n".encode()
    harness.cluster.servers[A].scripted_replies.extend([refusal] * 2)

    assert harness.execute("SET", "x") == Chosen(link=1, result=True)
    assert len(harness.cluster.servers[A].received_proposals()) == 3
    assert not harness.backend.pauses


def test_a_server_is_not_blamed_if_a_queued_call_leaves_it_little_time(harness: Harness) -> None:
    harness.cluster.servers[A].scripted_replies.append(HANG)
    now = harness.clock.time
    late_call = harness.session.execute(("SET", "x"), began_at=now - 4.5, deadline=now + 0.5)

    assert isinstance(run_blocking(late_call), Unknown)
    assert harness.session.servers.preferred == A


def test_a_request_is_refused_if_all_servers_stay_busy(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.scripted_replies.extend([b"-REFUSED:BUSY busy: 200 updates wait already\r\n"] * 100)

    assert harness.execute("SET", "x") == Refused(reason="busy: 200 updates wait already")


def test_a_malformed_command_is_refused_with_the_redis_error(harness: Harness) -> None:
    assert harness.execute("FOO") == Refused(reason="ERR unknown command 'FOO'")


def harness_with_evicted_session() -> Harness:
    """Return a harness whose cluster keeps one session, and has evicted this client's."""
    harness = Harness()
    harness.cluster.sessions_max = 1
    harness.execute("SET", "x")
    for _ in range(3):
        harness.cluster.run_as_other_client("SET", "y")
    return harness


def test_a_client_whose_session_was_evicted_can_keep_writing() -> None:
    harness = harness_with_evicted_session()

    assert harness.execute("SET", "z") == Chosen(link=5, result=True)
    assert harness.execute("SET", "zz") == Chosen(link=6, result=True)
    assert harness.proposals()[1:] == [
        ["c", "2", "2", "SET", "z"],
        ["c", "3", "5", "SET", "z"],
        ["c", "4", "6", "SET", "zz"],
    ]


def test_a_hung_server_is_abandoned_after_two_seconds(harness: Harness) -> None:
    harness.cluster.servers[A].scripted_replies.append(HANG)
    started_at = harness.clock.time

    outcome = run_blocking(harness.session.execute(("SET", "x"), deadline=started_at + 600))

    assert outcome == Chosen(link=1, result=True)
    assert harness.clock.time - started_at == pytest.approx(2.0, abs=0.1)


def test_keys_gets_a_longer_attempt_timeout(harness: Harness) -> None:
    """The server has just answered HELLO, and another server would have to restart the scan."""
    harness.execute("SET", "x")
    harness.cluster.servers[A].scripted_replies.append(HANG)

    harness.execute("KEYS", "*")

    last_requests = harness.cluster.servers[A].received[-2:]
    assert [request[1] for request in last_requests] == ["HELLO", "PROPOSE"]
    assert harness.cluster.servers[B].received == []


def test_keys_leaves_a_server_that_is_frozen(harness: Harness) -> None:
    harness.execute("SET", "x")
    harness.cluster.servers[A].is_hung = True

    assert isinstance(harness.execute("KEYS", "*"), Chosen)
    assert harness.cluster.servers[B].received[-1][1] == "PROPOSE"


def test_a_slow_cluster_gets_more_time_in_each_round(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.scripted_replies.extend([HANG] * 2)
    started_at = harness.clock.time

    outcome = run_blocking(harness.session.execute(("SET", "x"), deadline=started_at + 600))

    assert outcome == Chosen(link=1, result=True)
    assert harness.clock.time - started_at == pytest.approx(3 * 2 + 3 * 5, abs=0.1)


def test_calls_stay_longer_with_a_server_while_all_servers_are_slow(harness: Harness) -> None:
    def servers_tried(seconds: float) -> int:
        for server in harness.cluster.servers.values():
            server.received.clear()
            server.scripted_replies.append(HANG)
        run_blocking(harness.session.execute(("SET", "x"), deadline=harness.clock.time + seconds))
        for server in harness.cluster.servers.values():
            server.scripted_replies.clear()
        return sum(bool(server.received) for server in harness.cluster.servers.values())

    assert [servers_tried(seconds) for seconds in (2, 5, 5, 5, 2)] == [3, 3, 2, 2, 3]
    assert isinstance(harness.execute("SET", "x"), Chosen)
    assert servers_tried(5) == 3


def test_a_server_that_stays_silent_after_an_outage_fails_no_call(harness: Harness) -> None:
    """To the client, the outage looked like an overload."""
    servers = harness.session.servers
    servers.are_slow = True
    harness.cluster.servers[servers.preferred].is_hung = True

    outcome = run_blocking(harness.session.execute(("SET", "x"), deadline=harness.clock.time + 5))

    assert isinstance(outcome, Chosen)


@pytest.mark.parametrize(
    "fault, times_applied", [(LOSE_REPLY, 1), (HANG, 0), (b"-UNKNOWN no idea\r\n", 0)]
)
def test_a_retry_after_session_eviction_keeps_its_id(fault: bytes, times_applied: int) -> None:
    """The unanswered attempt may have been applied, or may be later: the outcome is unknown."""
    harness = Harness()
    harness.cluster.sessions_max = 1
    harness.cluster.servers[A].scripted_replies.append(fault)
    harness.cluster.servers[B].scripted_replies.append(HANG)
    for _ in range(3):
        harness.clock.call_later(1.5, lambda: harness.cluster.run_as_other_client("SET", "y"))

    outcome = harness.execute("SET", "z")

    assert outcome == NOT_PROPOSED
    assert {request[1] for request in harness.proposals()} == {"1"}
    assert [value for _, (_, value) in harness.cluster.changes()].count("z") == times_applied


@pytest.mark.parametrize("fault", [LOSE_REPLY, HANG])
def test_a_resent_request_is_retried_under_its_new_id(fault: bytes) -> None:
    harness = harness_with_evicted_session()
    not_proposed = f"-UNKNOWN:NOT_PROPOSED {NOT_PROPOSED.reason}\r\n".encode()
    harness.cluster.servers[A].scripted_replies.extend([not_proposed, fault])

    assert isinstance(harness.execute("SET", "z"), Chosen)
    assert [request[:2] for request in harness.proposals()[1:]] == [
        ["c", "2"],
        ["c", "3"],
        ["c", "3"],
    ]
    assert [value for _, (_, value) in harness.cluster.changes()].count("z") == 1


def test_an_idle_connection_sends_hello_before_the_next_request() -> None:
    """HELLO returns the newest link, so the request is not rejected as too old."""
    harness = Harness()
    harness.cluster.sessions_max = 1
    harness.execute("SET", "x")
    for _ in range(3):
        harness.cluster.run_as_other_client("SET", "y")
    harness.clock.advance_to(harness.clock.time + IDLE_SECONDS_MAX + 0.1)

    assert harness.execute("SET", "z") == Chosen(link=5, result=True)
    assert harness.proposals()[1][2] == "5"
    assert harness.backend.opened == [A]


def test_a_hung_idle_connection_is_detected_before_sending(harness: Harness) -> None:
    harness.execute("SET", "x")
    harness.cluster.servers[A].is_hung = True
    harness.clock.advance_to(harness.clock.time + IDLE_SECONDS_MAX + 0.1)

    harness.execute("SET", "y")

    assert len(harness.cluster.servers[A].received_proposals()) == 1
    assert len(harness.cluster.servers[B].received_proposals()) == 1


def test_a_read_on_an_idle_connection_needs_no_hello(harness: Harness) -> None:
    """Its reply has the newest link too, so the next write needs no HELLO either."""
    harness.execute("SET", "x")
    for _ in range(3):
        harness.cluster.run_as_other_client("SET", "y")
    harness.session.servers.next_discovery_at = inf
    received = harness.cluster.servers[A].received
    received.clear()
    harness.clock.advance_to(harness.clock.time + IDLE_SECONDS_MAX + 0.1)

    assert harness.execute("GET") == Chosen(link=5, result="y")
    assert harness.execute("SET", "z") == Chosen(link=6, result=True)
    assert [request[1] for request in received] == ["PROPOSE", "PROPOSE"]
    assert harness.proposals()[-1][2] == "6"


@pytest.mark.parametrize("is_discovery_due", [False, True])
@pytest.mark.parametrize("fault", ["hangs", "has closed", "resets"])
def test_a_read_on_a_dead_idle_connection_is_answered_by_another_server(
    harness: Harness, fault: str, *, is_discovery_due: bool
) -> None:
    harness.execute("SET", "x")
    harness.clock.advance_to(harness.clock.time + IDLE_SECONDS_MAX + 0.1)
    if not is_discovery_due:
        harness.session.servers.next_discovery_at = inf
    dead = harness.cluster.servers[A]
    dead.is_hung = fault == "hangs"
    if fault == "has closed":
        dead.is_down = harness.backend.connection.is_closed = True
    if fault == "resets":
        dead.scripted_replies.append(DROP_REQUEST)

    assert harness.execute("GET") == Chosen(link=2, result="x")
    assert len(harness.cluster.servers[B].received_proposals()) == 1


def test_a_read_that_finds_all_servers_hung_after_a_rest_finds_them_unreachable(
    harness: Harness,
) -> None:
    harness.execute("SET", "x")
    harness.clock.advance_to(harness.clock.time + IDLE_SECONDS_MAX + 0.1)
    for server in harness.cluster.servers.values():
        server.is_hung = True

    with pytest.raises(NotReachableError):
        harness.execute("GET")


def test_server_that_closed_the_connection_is_connected_again(harness: Harness) -> None:
    harness.execute("SET", "x")
    harness.backend.connection.is_closed = True

    assert harness.execute("SET", "y") == Chosen(link=2, result=True)
    assert harness.backend.opened == [A, A]


def test_a_later_request_supersedes_one_with_an_unknown_outcome(harness: Harness) -> None:
    for server in harness.cluster.servers.values():
        server.scripted_replies.extend([HANG] * 100)
    assert isinstance(harness.execute("SET", "old"), Unknown)
    for server in harness.cluster.servers.values():
        server.scripted_replies.clear()
    old = harness.cluster.servers[A].received_proposals()[0]

    harness.execute("SET", "new")
    late = ClientSession.execute(harness.session, ("GET",), deadline=harness.clock.time + 1)
    run_blocking(late)
    harness.backend.connection.feed(encode_resp("MULTIPAXOS", "PROPOSE", *old))

    assert harness.cluster.snapshots[-1].value == "new"


def test_an_interrupted_request_discards_its_connection(harness: Harness) -> None:
    """A late reply must not be mistaken for the reply to the next request."""
    harness.execute("SET", "x")
    harness.cluster.servers[A].scripted_replies.append(HANG)
    harness.clock.call_later(0.1, interrupt)
    with pytest.raises(KeyboardInterrupt):
        harness.execute("SET", "y")

    harness.execute("SET", "z")

    assert harness.backend.opened == [A, A]
    assert harness.proposals()[-1][1] == "3"


def test_the_password_is_sent_first() -> None:
    harness = Harness(password="secret")
    harness.cluster.servers[A].password = "secret"

    assert harness.execute("SET", "x") == Chosen(link=1, result=True)
    assert harness.cluster.servers[A].received[0] == ["AUTH", "secret"]


@pytest.mark.parametrize("password, reason", [(None, "requires a password"), ("wrong", "no")])
def test_missing_or_wrong_password_is_an_error_at_once(password: str | None, reason: str) -> None:
    harness = Harness(password=password)
    harness.cluster.servers[A].password = "secret"

    with pytest.raises(AuthenticationError, match=reason):
        harness.execute("SET", "x")

    assert harness.cluster.servers[B].received == []


def test_a_password_that_is_revoked_after_the_login_is_not_called_missing() -> None:
    """The server still answers the requests that it has received, with NOAUTH."""
    harness = Harness(password="secret")
    harness.cluster.servers[A].password = "secret"
    harness.cluster.servers[A].hello_reply = b"-NOAUTH Authentication required.\r\n"

    with pytest.raises(AuthenticationError, match="refuses the password"):
        harness.execute("SET", "x")


def test_a_wrong_password_after_a_sent_attempt_gives_unknown() -> None:
    harness = Harness()
    harness.cluster.servers[A].scripted_replies.append(HANG)
    harness.cluster.servers[A].partitioned_at_link = 0
    for uid in (B, C):
        harness.cluster.servers[uid].password = "secret"
    harness.clock.call_later(1, lambda: setattr(harness.cluster.servers[A], "is_down", True))

    assert isinstance(harness.execute("SET", "x"), Unknown)


@pytest.mark.parametrize(
    "hello_reply", [b"+OK\r\n", b"-ERR max number of clients reached\r\n", b"-ERR what?\r\n"]
)
def test_a_server_with_an_invalid_hello_reply_is_skipped(
    harness: Harness, hello_reply: bytes
) -> None:
    harness.cluster.servers[A].hello_reply = hello_reply

    assert harness.execute("SET", "x") == Chosen(link=1, result=True)
    assert harness.cluster.servers[A].received_proposals() == []


@pytest.mark.parametrize(
    "value, reason", [("\ud800", "lone surrogates"), ("x" * (2**26 + 1), "large")]
)
def test_an_unsendable_value_is_refused_before_sending(
    harness: Harness, value: str, reason: str
) -> None:
    outcome = harness.execute("SET", value)

    assert isinstance(outcome, Refused)
    assert reason in outcome.reason
    assert harness.backend.opened == []


def test_a_query_moves_on_to_a_server_that_answers(harness: Harness) -> None:
    harness.cluster.servers[A].is_hung = True
    request = encode_resp("MULTIPAXOS", "STATUS")

    server, reply = run_blocking(harness.session.query(request, deadline=harness.clock.time + 3))

    assert (server, json.loads(reply)["uid"]) == (B, "b")


def test_an_unknown_query_is_an_error(harness: Harness) -> None:
    with pytest.raises(CommandError, match="unknown command"):
        run_blocking(harness.session.query(encode_resp("FOO"), deadline=harness.clock.time + 3))


def test_an_unanswered_query_raises_not_reachable(harness: Harness) -> None:
    """A lost query has no effect, so its outcome is never unknown."""
    for server in harness.cluster.servers.values():
        server.is_hung = True

    with pytest.raises(NotReachableError):
        run_blocking(harness.session.query(encode_resp("FOO"), deadline=harness.clock.time + 3))


def test_any_command_can_be_proposed() -> None:
    cluster = FakeCluster(machine=Dictionary())
    clock = FakeClock()
    session = make_session(VirtualBackend(cluster, clock))

    def execute(*command: str) -> Outcome:
        return run_blocking(session.execute(command, deadline=clock.time + 3))

    assert execute("SET", "k", "OK") == Chosen(link=1, result=True)
    assert execute("GET", "k") == Chosen(link=2, result="OK")
    assert execute("SET", "k", "v", "NX") == Chosen(link=3, result=False)
    assert execute("MGET", "k", "none") == Chosen(link=4, result=("OK", None))


def test_a_session_with_bytes_asks_each_server_once_for_base64_values(harness: Harness) -> None:
    """The fake servers refuse, as older releases do, and send escaped bytes instead."""
    received = harness.cluster.servers[A].received
    harness.execute("SET", "k", "text")
    assert ["MULTIPAXOS", "PACKED"] not in received

    harness.execute("SET", "k", b"\xff\0")

    assert harness.execute("GET", b"k") == Chosen(link=3, result=b"\xff\0")  # type: ignore[arg-type]
    assert received.count(["MULTIPAXOS", "PACKED"]) == 1
    harness.cluster.servers[A].is_down = True
    assert harness.execute("GET", "k") == Chosen(link=4, result="\udcff\0")
    assert ["MULTIPAXOS", "PACKED"] in harness.cluster.servers[B].received
