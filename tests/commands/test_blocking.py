"""
Tests the state machine's side of blocking pops and PUBLISH.

``tests/waiting`` tests the servers' side.
"""

import pytest

from multipaxos.machines.commands.publishing import keys_or_channel, publish_commands
from multipaxos.machines.commands.waits import BlockingWait, parse_wait, push_back_command
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.pipelines import pack_pipeline, pack_transaction
from multipaxos.machines.requests import POPPED_RESULT_BYTES_MAX, must_remember_in_full
from multipaxos.machines.state_machine import Command, Failure, State

MACHINE = PipelinedMachine(Dictionary())  # Also applies several commands packed into one request.
PUBLISH = ("PUBLISH", "news", "x")
READ_ALL_KEYS = pack_pipeline(
    [
        ("LRANGE", "q", "0", "-1"),
        ("LRANGE", "to", "0", "-1"),
        ("ZRANGE", "z", "0", "-1", "WITHSCORES"),
    ],
    reads=True,
)


def populated_state() -> State:
    """Return a state with two lists and a sorted set."""
    pushes = [("RPUSH", "q", *"abc"), ("RPUSH", "to", "t"), ("ZADD", "z", "-inf", "a", "2.5", "b")]
    return MACHINE.apply_all(MACHINE.initial(), pushes)[0]


@pytest.mark.parametrize(
    "pop, wait",
    [
        ("BLPOP none q none 0", BlockingWait("list", ("none", "q"), 0)),
        ("BRPOP q 0.0001", BlockingWait("list", ("q",), 0.001)),
        ("BLMOVE q to left RIGHT 1", BlockingWait("list", ("q",), 1)),
        ("BRPOPLPUSH q q 1", BlockingWait("list", ("q",), 1)),
        ("BLMPOP 1e1 2 none q RIGHT COUNT 2", BlockingWait("list", ("none", "q"), 10)),
        ("BZPOPMIN z 2.5", BlockingWait("zset", ("z",), 2.5)),
        ("BZMPOP 1 1 z MAX COUNT 9", BlockingWait("zset", ("z",), 1)),
    ],
)
def test_a_pop_says_what_it_waits_for_and_can_be_undone(pop: str, wait: BlockingWait) -> None:
    """Timeouts are rounded up, because zero means forever. A move is not undone."""
    command = tuple(pop.split())
    before = populated_state()

    after_pop, result = MACHINE.apply(before, command)
    undo = push_back_command(command, result)
    after = after_pop if undo is None else MACHINE.apply(after_pop, undo)[0]

    assert parse_wait(command) == wait
    first, second, third = (
        MACHINE.apply(state, READ_ALL_KEYS)[1] for state in (before, after_pop, after)
    )
    assert first != second
    assert third == (second if command[0] in ("BLMOVE", "BRPOPLPUSH") else first)
    assert push_back_command(command, None) is None
    assert push_back_command(command, Failure("WRONGTYPE")) is None


@pytest.mark.parametrize(
    "command, error",
    [
        (("BLPOP", "q", "-1"), "ERR timeout is negative"),
        (("BLPOP", "q", "soon"), "ERR timeout is not a float or out of range"),
        (("BLPOP", "q", "1e16"), "ERR timeout is out of range"),
        (("PUBLISH", "+slave", "x"), "ERR only servers publish on +slave"),
        (("PUBLISH", "c" * 4097, "x"), "ERR a channel has at most 4096 characters"),
    ],
    ids=range(5),
)
def test_an_invalid_timeout_or_channel_is_refused(command: Command, error: str) -> None:
    assert (MACHINE.refusal(command) or "").startswith(error)


@pytest.mark.parametrize(
    "request_, version, messages",
    [
        (PUBLISH, 6, 1),
        (PUBLISH, 5, 0),
        (pack_pipeline([PUBLISH, ("PUBLISH", "+slave", "x"), PUBLISH], reads=False), 6, 2),
        # *watched* has the value that each key must have; None means that the key must not exist.
        (pack_transaction(watched={"k": None}, commands=[PUBLISH]), 6, 1),
        (pack_transaction(watched={"k": "other"}, commands=[PUBLISH]), 6, 0),
        (("DEL", "PUBLISH", "x"), 6, 0),
    ],
)
def test_only_applied_publish_commands_yield_messages(
    request_: Command, version: int, messages: int
) -> None:
    machine = MACHINE.of_version(version)
    before = measure_state(machine.initial())

    after, _, applied, _ = apply_within_quota(
        quota_mib=0, machine=machine, before=before, command=request_, time=0
    )

    assert [*publish_commands(machine, applied)] == [("PUBLISH", "news", "x")] * messages
    assert after.state == machine.initial()


def test_a_channel_is_audited_but_is_not_a_key() -> None:
    assert (keys_or_channel(MACHINE, PUBLISH), MACHINE.keys_of_all([PUBLISH])) == (("news",), ())


def test_sessions_keep_long_popped_results_since_version_6() -> None:
    """Sessions are replicated, so version 5 must behave as it does on older servers."""
    long_result = "x" * (POPPED_RESULT_BYTES_MAX - 2)
    getdel = ("GETDEL", "k")

    assert must_remember_in_full(MACHINE, getdel, long_result)
    assert not must_remember_in_full(MACHINE, getdel, f"{long_result}x")
    assert not must_remember_in_full(MACHINE.of_version(5), getdel, long_result)
