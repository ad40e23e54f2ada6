"""Tests the commands that the client's methods send, and the checks on arguments and replies."""

from collections.abc import Callable

import pytest
from tests.client.fake_cluster import A, B, C
from typing_extensions import override

from multipaxos.chain.ledger import outcome_so_far
from multipaxos.chain.links import (
    Chosen,
    Outcome,
    Refused,
    RequestID,
    Session,
    Snapshot,
    Unknown,
    Update,
)
from multipaxos.client.calls import Argument, to_strings
from multipaxos.client.errors import (
    AuthenticationError,
    BadArgumentError,
    ClientError,
    CommandError,
    NotReachableError,
    ProtocolError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.member_list import MemberList
from multipaxos.client.servers import (
    ChainProgress,
    Servers,
    check_name,
    check_timeout,
    format_endpoint,
)
from multipaxos.client.sessions.reconfiguration import Reconfiguration
from multipaxos.client.sessions.request_state import RequestState
from multipaxos.client.wire import decode_optional_string, refusal_if_invalid
from multipaxos.errors import MultipaxosError
from multipaxos.machines.state_machine import Failure, Result
from multipaxos.stores.methods import BlockingMethods


class StubStore(BlockingMethods):
    """A store that gives every command the same *outcome*, and keeps the last *command*."""

    def __init__(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self.command: tuple[Argument, ...] = ()

    @override
    def execute(self, *command: Argument, timeout_seconds: float | None = None) -> Outcome:
        self.command = command
        return refusal_if_invalid(to_strings(command)) or self.outcome

    @override
    async def _member_list(self) -> MemberList:
        raise NotImplementedError

    @override
    async def _reconfigure(self, change: Reconfiguration, *, force: bool) -> int:
        raise NotImplementedError


Call = Callable[[StubStore], object]


@pytest.mark.parametrize(
    "call, command",
    [
        (lambda store: store.set("v"), "SET v"),
        (lambda store: store.set("k", "v", nx=True), "SET k v NX"),
        (lambda store: store.set("k", "v", xx=True), "SET k v XX"),
        (lambda store: store.get(), "GET"),
        (lambda store: store.get("k"), "GET k"),
        (lambda store: store.compare_and_set("a", "b"), "CAS a b"),
        (lambda store: store.compare_and_set(None, "b"), "CAS b"),
        (lambda store: store.compare_and_set("k", "a", "b"), "CAS k a b"),
        (lambda store: store.compare_and_set("k", None, "b"), "SET k b NX"),
        (lambda store: store.delete("a", "b"), "DEL a b"),
        (lambda store: store.exists("a", "b"), "EXISTS a b"),
        (lambda store: store.increment("k", -3), "INCRBY k -3"),
        (lambda store: store.append("k", "t"), "APPEND k t"),
        (lambda store: store.set_many({"a": "1", "b": "2"}), "MSET a 1 b 2"),
        (lambda store: store.get_many("a", "b"), "MGET a b"),
        (lambda store: store.keys("a*"), "KEYS a*"),
        (lambda store: list(store.scan("a*")), "KEYPAGE a* 1000"),
        (lambda store: list(store.scan("*a")), "SCAN 0 MATCH *a COUNT 100"),
        (lambda store: store.size(), "DBSIZE"),
    ],
)
def test_method_sends_its_command(call: Call, command: str) -> None:
    store = StubStore(Refused(reason="busy"))

    with pytest.raises(RefusedError):
        call(store)

    assert store.command == tuple(command.split())


def test_ambiguous_arguments_raise_a_type_error() -> None:
    store = StubStore(Refused(reason="busy"))

    for bad_call in (
        store.set,
        lambda: store.set("v", nx=True),
        lambda: store.set("a", "b", "c"),
        lambda: store.get("a", "b"),
        lambda: store.compare_and_set("a"),
        lambda: store.compare_and_set("a", "b", "c", "d"),
        lambda: store.increment("k", 1.5),  # type: ignore[arg-type]
        lambda: store.increment("k", True),
        lambda: store.compare_and_set("a", None),
        lambda: refusal_if_invalid(("SET", 7)),
    ):
        with pytest.raises(TypeError):
            bad_call()


@pytest.mark.parametrize(
    "outcome, error, text",
    [
        (Refused(reason="busy: 9"), RefusedError, "busy: 9"),
        (Refused(reason="ERR syntax error"), CommandError, "syntax error"),
        (Refused(reason="NOAUTH Authentication required."), AuthenticationError, "password"),
        (Unknown(reason="no answer in time"), UnknownOutcomeError, "no answer in time"),
        (Chosen(link=1, result=Failure("ERR no integer")), CommandError, "no integer"),
        (Chosen(link=1, result=Failure("WRONGTYPE no")), CommandError, "WRONGTYPE no"),
        (Chosen(link=1, result=3), ProtocolError, "3"),
        (Chosen(link=1, result=("a",)), ProtocolError, "a"),
    ],
)
def test_outcome_without_a_result_is_an_error(
    outcome: Outcome, error: type[ClientError], text: str
) -> None:
    with pytest.raises(error, match=text) as raised:
        StubStore(outcome).get()

    assert isinstance(raised.value, MultipaxosError)


@pytest.mark.parametrize(
    "call, result",
    [
        (lambda store: store.set("v"), None),
        (lambda store: store.size(), True),
        (lambda store: store.get_many("a"), "a"),
        (lambda store: list(store.scan()), ("0",)),
    ],
)
def test_a_result_of_the_wrong_type_is_a_protocol_error(call: Call, result: Result) -> None:
    with pytest.raises(ProtocolError):
        call(StubStore(Chosen(link=1, result=result)))


def test_an_unknown_outcome_from_the_chain_is_final() -> None:
    """Client c has sent a later request, and the session of client d may have been evicted."""
    session = Session(sequence=2, link=5, result=True)
    # The requests were first sent at link 1 (since), and sessions below link 9 may be gone.
    snapshot = Snapshot(sessions={"c": session}, forgotten_before=9)

    for client in ("c", "d"):
        update = Update(request_id=RequestID(client, 1), command=("GET",), since=1)
        outcome = outcome_so_far(update, snapshot.sessions, snapshot.forgotten_before)
        assert isinstance(outcome, Unknown)
        reply = _error(f"UNKNOWN:{outcome.code} {outcome.reason}")
        assert RequestState().handle_reply(A, reply) == outcome


def test_a_request_without_any_attempt_is_not_reachable() -> None:
    with pytest.raises(NotReachableError, match="no time"):
        RequestState().outcome_at_timeout()


def _error(text: str) -> object:
    import hiredis  # noqa: PLC0415 - the parser's own class

    return hiredis.ReplyError(text)


@pytest.mark.parametrize("seconds", [0, -1, float("nan"), float("inf"), "5", None, True])
def test_an_invalid_timeout_is_refused(seconds: float) -> None:
    with pytest.raises(ValueError, match="timeout_seconds must be a positive number"):
        check_timeout(seconds)


@pytest.mark.parametrize("name", ["", "a b", "ü", "x" * 24])
def test_an_invalid_name_is_refused(name: str) -> None:
    with pytest.raises(BadArgumentError, match="name must be"):
        check_name(name)


def test_servers_are_tried_in_rotation() -> None:
    servers = Servers([A, B, A, C])

    servers.record_failure(B)
    assert servers.in_preferred_order() == (A, B, C)
    servers.record_failure(A)
    assert servers.in_preferred_order() == (B, C, A)
    assert servers.next_after(C) == A


def test_progress_never_goes_back() -> None:
    progress = ChainProgress()  # The highest link that the client has seen, and at which server.
    progress.observe(5, A)
    progress.observe(3, B)

    assert (progress.link, progress.server) == (5, A)


def test_addresses_are_shown_as_they_are_written() -> None:
    assert [format_endpoint(A), format_endpoint(("::1", 3))] == ["a:1", "[::1]:3"]


def test_a_text_reply_is_a_string_or_none() -> None:
    assert [
        decode_optional_string(b"x"),
        decode_optional_string(None),
        decode_optional_string(b"\xff"),
    ] == ["x", None, "\udcff"]
    with pytest.raises(ProtocolError):
        decode_optional_string(7)


def test_empty_command_is_refused() -> None:
    assert refusal_if_invalid(()) == Refused(reason="ERR there is no command")
