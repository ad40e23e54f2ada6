"""Tests request ids, the register, and the stored chain id."""

from tests.chain.support import CHAIN_ID, stored_state

from multipaxos.chain.links import DurableState, RequestID
from multipaxos.machines.register import Register


def test_a_request_is_written_as_client_and_sequence() -> None:
    assert str(RequestID("client", 7)) == "client/7"


def test_a_register_begins_without_a_value() -> None:
    register = Register()

    assert register.apply(register.initial(), ("GET",)) == (None, None)


def test_a_set_replaces_the_value_and_returns_true() -> None:
    assert Register().apply("old", ("SET", "new")) == ("new", True)


def test_a_get_answers_the_value_and_changes_nothing() -> None:
    assert Register().apply("x", ("GET",)) == ("x", "x")


def test_only_a_get_is_a_read() -> None:
    assert Register().is_read(("GET",))
    assert not Register().is_read(("SET", "x"))


def test_a_chain_gets_its_id_from_link_0() -> None:
    assert DurableState(birth="b").chain_id == ""
    assert stored_state().chain_id == CHAIN_ID
