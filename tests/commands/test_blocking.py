"""The chain's part of blocking pops and messages. The servers' part is in ``tests/waiting``."""

import pytest

from multipaxos.machines.commands.publishing import messages_in, touched_by
from multipaxos.machines.commands.waits import Wait, undoing, wait_of
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace.quota import sized_state_of
from multipaxos.machines.pipelines import pack, pack_transaction
from multipaxos.machines.requests import TAKEN_BYTES_MAX, is_kept_as_taken
from multipaxos.machines.state_machine import Command, Failure, State

MACHINE = Pipelined(Dictionary())
PUBLISH = ("PUBLISH", "news", "x")
CONTENTS = pack(
    [
        ("LRANGE", "q", "0", "-1"),
        ("LRANGE", "to", "0", "-1"),
        ("ZRANGE", "z", "0", "-1", "WITHSCORES"),
    ],
    reads=True,
)


def filled() -> State:
    """Return a state with two lists and a sorted set."""
    pushes = [("RPUSH", "q", *"abc"), ("RPUSH", "to", "t"), ("ZADD", "z", "-inf", "a", "2.5", "b")]
    return MACHINE.apply_all(MACHINE.initial(), pushes)[0]


@pytest.mark.parametrize(
    "pop, wait",
    [
        ("BLPOP none q none 0", Wait("list", ("none", "q"), 0)),
        ("BRPOP q 0.0001", Wait("list", ("q",), 0.001)),
        ("BLMOVE q to left RIGHT 1", Wait("list", ("q",), 1)),
        ("BRPOPLPUSH q q 1", Wait("list", ("q",), 1)),
        ("BLMPOP 1e1 2 none q RIGHT COUNT 2", Wait("list", ("none", "q"), 10)),
        ("BZPOPMIN z 2.5", Wait("zset", ("z",), 2.5)),
        ("BZMPOP 1 1 z MAX COUNT 9", Wait("zset", ("z",), 1)),
    ],
)
def test_a_pop_says_what_it_waits_for_and_can_be_undone(pop: str, wait: Wait) -> None:
    """A timeout is rounded up, or a very short one would mean for ever. A move stays."""
    command, before = tuple(pop.split()), filled()

    taken, result = MACHINE.apply(before, command)
    undo = undoing(command, result)
    after = taken if undo is None else MACHINE.apply(taken, undo)[0]

    assert wait_of(command) == wait
    first, second, third = (MACHINE.apply(one, CONTENTS)[1] for one in (before, taken, after))
    assert first != second
    assert third == (second if command[0] in ("BLMOVE", "BRPOPLPUSH") else first)
    assert undoing(command, None) is undoing(command, Failure("WRONGTYPE")) is None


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
def test_a_wrong_timeout_or_channel_is_named(command: Command, error: str) -> None:
    """Before anything is proposed."""
    assert (MACHINE.refusal(command) or "").startswith(error)


@pytest.mark.parametrize(
    "request_, version, messages",
    [
        (PUBLISH, 6, 1),
        (PUBLISH, 5, 0),
        (pack([PUBLISH, ("PUBLISH", "+slave", "x"), PUBLISH], reads=False), 6, 2),
        (pack_transaction({"k": None}, [PUBLISH]), 6, 1),
        (pack_transaction({"k": "other"}, [PUBLISH]), 6, 0),
        (("DEL", "PUBLISH", "x"), 6, 0),
    ],
)
def test_a_link_holds_the_messages_that_were_run(
    request_: Command, version: int, messages: int
) -> None:
    """They change nothing."""
    machine = MACHINE.of_version(version)

    after, _, applied, _ = apply_within(
        0, machine, sized_state_of(machine.initial()), request_, time=0
    )

    assert [*messages_in(machine, applied)] == [("PUBLISH", "news", "x")] * messages
    assert after.state == machine.initial()


def test_a_channel_is_touched_but_is_no_key() -> None:
    """The audit log names it, and no watcher, script or storage looks at it."""
    assert (touched_by(MACHINE, PUBLISH), MACHINE.keys_of_all([PUBLISH])) == (("news",), ())


def test_only_the_sixth_version_remembers_more_of_what_was_taken() -> None:
    """Older members must keep the same sessions."""
    long, getdel = "x" * (TAKEN_BYTES_MAX - 2), ("GETDEL", "k")

    assert is_kept_as_taken(MACHINE, getdel, long)
    assert not is_kept_as_taken(MACHINE, getdel, f"{long}x")
    assert not is_kept_as_taken(MACHINE.of_version(5), getdel, long)
