"""Tests of the linearizability checker, on histories whose verdict is known."""

import math
from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    Operation,
    Status,
    UndecidedError,
    check_linearizable,
    find_violation,
    search,
)
from multipaxos.instruments.invariants.linearizability.sequential_spec import result_matches
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.declaring.command_parser import NOT_AN_INTEGER
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, State, StateMachine, apply_safely

REGISTER = Register()  # The default state machine. Its commands here take no key.
DICTIONARY = Dictionary()  # The key-value state machine.


def call(
    name: str,
    *command: str,
    at: tuple[float, float],
    result: object = UNTOLD,
    status: Status = Status.OK,
    link: int | None = None,
) -> Operation:
    return Operation(
        name=name,
        command=command,
        status=status,
        result=result,  # type: ignore[arg-type]
        called_at=at[0],
        returned_at=at[1],
        link=link,
    )


def indeterminate_call(name: str, *command: str, at: float) -> Operation:
    """Return a call whose outcome is unknown."""
    return call(name, *command, at=(at, math.inf), status=Status.UNKNOWN)


def write(name: str, value: str, called_at: float, returned_at: float = math.inf) -> Operation:
    """Return a write to the register. Without *returned_at*, its outcome is unknown."""
    return call(name, "SET", value, at=(called_at, returned_at))


def read(name: str, value: str | None, called_at: float, returned_at: float) -> Operation:
    """Return a read of the register with the result *value*."""
    return call(name, "GET", at=(called_at, returned_at), result=value)


def cas(
    name: str,
    expected: str | None,
    new: str,
    called_at: float,
    returned_at: float,
    *,
    succeeded: bool,
) -> Operation:
    values = (new,) if expected is None else (expected, new)
    return call(name, "CAS", *values, at=(called_at, returned_at), result=succeeded)


def put(name: str, value: str, called_at: float, returned_at: float) -> Operation:
    """Return a write of the key k."""
    return call(name, "SET", "k", value, at=(called_at, returned_at), result=True)


def get(name: str, value: str | None, called_at: float, returned_at: float) -> Operation:
    """Return a read of the key k."""
    return call(name, "GET", "k", at=(called_at, returned_at), result=value)


def increment(name: str, total: object, called_at: float, returned_at: float) -> Operation:
    """Return an INCR of the key k with the result *total*."""
    return call(name, "INCR", "k", at=(called_at, returned_at), result=total)


WRITE_X = write("w1", "x", 0, 1)
WRITE_Y = write("w2", "y", 2, 3)
PUT_X = put("w1", "x", 0, 1)
PUT_Y = put("w2", "y", 2, 3)

Histories = dict[str, tuple[StateMachine, list[Operation]]]

LINEARIZABLE: Histories = {
    name: (REGISTER, history)
    for name, history in {
        "one after the other": [
            read("r0", None, 0, 1),
            write("w1", "x", 2, 3),
            read("r1", "x", 4, 5),
        ],
        "the old value during a write": [write("w", "x", 0, 10), read("r", None, 1, 2)],
        "the new value during a write": [write("w", "x", 0, 10), read("r", "x", 1, 2)],
        "an unknown write that happened late": [
            WRITE_X,
            write("w2", "y", 2),
            read("r1", "x", 3, 4),
            read("r2", "y", 5, 6),
        ],
        "an unknown write that never happened": [
            WRITE_X,
            write("w2", "y", 2),
            read("r", "x", 3, 4),
        ],
        "a refused write": [
            WRITE_X,
            call("w2", "SET", "y", at=(2, 3), status=Status.REFUSED),
            read("r", "x", 4, 5),
        ],
        "a read of unknown outcome": [WRITE_X, call("r", "GET", at=(2, 3), status=Status.UNKNOWN)],
        "two writes at once, either first": [
            write("w1", "x", 0, 5),
            write("w2", "y", 0, 5),
            read("r", "x", 6, 7),
        ],
        "a compare-and-set that one of two wins": [
            WRITE_X,
            cas("c1", "x", "a", 2, 5, succeeded=True),
            cas("c2", "x", "b", 2, 5, succeeded=False),
            read("r", "a", 6, 7),
        ],
        "a compare-and-set of nothing": [cas("c1", None, "a", 0, 1, succeeded=True)],
        "a failure explained by an unknown write": [
            WRITE_X,
            write("w2", "y", 2),
            cas("c", "x", "z", 3, 4, succeeded=False),
        ],
        "an unknown compare-and-set that explains two reads": [
            WRITE_X,
            indeterminate_call("c", "CAS", "x", "y", at=2),
            read("r1", "x", 3, 4),
            read("r2", "y", 5, 6),
        ],
    }.items()
} | {
    name: (DICTIONARY, history)
    for name, history in {
        "a count of two at once": [increment("i1", 2, 0, 5), increment("i2", 1, 0, 5)],
        "an increment of unknown outcome that counted": [
            increment("i1", 1, 0, 1),
            indeterminate_call("i2", "INCR", "k", at=2),
            increment("i3", 3, 4, 5),
        ],
        "increments of unknown outcome of which some counted": [
            indeterminate_call("i1", "INCR", "k", at=0),
            indeterminate_call("i2", "INCRBY", "k", "5", at=0),
            indeterminate_call("i3", "INCR", "k", at=0),
            increment("i4", 8, 4, 5),
        ],
        "no number to add to": [PUT_X, increment("i", NOT_AN_INTEGER, 2, 3), get("r", "x", 4, 5)],
        "text grown at its end": [
            call("a1", "APPEND", "k", "x", at=(0, 1), result=1),
            call("a2", "APPEND", "k", "yz", at=(2, 3), result=3),
            get("r", "xyz", 4, 5),
        ],
        "text grown by one of two of unknown outcome": [
            indeterminate_call("a1", "APPEND", "k", "x", at=0),
            indeterminate_call("a2", "APPEND", "k", "y", at=0),
            get("r1", "y", 2, 3),
            get("r2", "yx", 4, 5),
        ],
        "deleted once": [
            PUT_X,
            call("d1", "DEL", "k", at=(2, 5), result=1),
            call("d2", "DEL", "k", at=(2, 5), result=0),
            get("r", None, 6, 7),
        ],
        "each key by itself": [
            put("w1", "x", 0, 1),
            call("r1", "GET", "l", at=(2, 3), result=None),
            get("r2", "x", 2, 3),
        ],
        "several keys at once": [
            call("m1", "MSET", "k", "1", "l", "1", at=(0, 5), result=True),
            call("m2", "MSET", "k", "2", "l", "2", at=(0, 5), result=True),
            call("g", "MGET", "k", "l", "m", at=(6, 7), result=("1", "1", None)),
        ],
        "several keys set by whom nobody answered": [
            indeterminate_call("m1", "MSET", "k", "1", "l", "1", at=0),
            call("g1", "MGET", "k", "l", at=(1, 2), result=(None, None)),
            call("g2", "MGET", "k", "l", at=(3, 4), result=("1", "1")),
        ],
        "only if nothing is there": [
            call("w1", "SET", "k", "x", "NX", at=(0, 5), result=True),
            call("w2", "SET", "k", "y", "NX", at=(0, 5), result=False),
            get("r", "x", 6, 7),
        ],
        "a compare-and-set for each of two keys": [
            call("c1", "SET", "k", "x", "NX", at=(0, 1), result=True),
            call("c2", "SET", "l", "x", "NX", at=(0, 1), result=True),
            call("c3", "CAS", "k", "x", "y", at=(2, 3), result=True),
        ],
        "the keys there were": [
            PUT_X,
            call("w2", "SET", "l", "y", at=(2, 9), result=True),
            call("k1", "KEYS", "*", at=(3, 4), result=("k",)),
            call("s1", "SCAN", "0", at=(5, 6), result=("0", ("k", "l"))),
            call("n1", "DBSIZE", at=(5, 6), result=2),
        ],
        "a key that came from whom nobody answered": [
            PUT_X,
            indeterminate_call("w2", "SET", "l", "y", at=2),
            call("k1", "KEYS", "*", at=(3, 4), result=("k",)),
            call("k2", "KEYS", "*", at=(5, 6), result=("k", "l")),
        ],
    }.items()
}

NOT_LINEARIZABLE: dict[str, tuple[StateMachine, list[Operation], str]] = {
    name: (REGISTER, *bad)
    for name, bad in {
        "a stale read": ([WRITE_X, WRITE_Y, read("r", "x", 4, 5)], "stale"),
        "a lost update": ([WRITE_X, read("r", None, 2, 3)], "stale"),
        "a read of a value that nobody wrote": (
            [WRITE_X, read("r", "z", 2, 3)],
            "nobody ever wrote",
        ),
        "a read before the write": (
            [read("r", "x", 0, 1), write("w", "x", 2, 3)],
            "before it was",
        ),
        "a read back in time": (
            [WRITE_X, write("w2", "y", 2, 20), read("r1", "y", 3, 4), read("r2", "x", 5, 6)],
            "went back in time",
        ),
        "an unknown write that came and went": (
            [
                WRITE_X,
                write("w2", "y", 2),
                read("r1", "x", 3, 4),
                read("r2", "y", 5, 6),
                read("r3", "x", 7, 8),
            ],
            "went back in time",
        ),
        "a retry applied twice": (
            [WRITE_X, WRITE_Y, read("r1", "y", 4, 5), read("r2", "x", 6, 7)],
            "stale",
        ),
        "a refused write that was read": (
            [call("w", "SET", "x", at=(0, 1), status=Status.REFUSED), read("r", "x", 2, 3)],
            "nobody ever wrote",
        ),
        "a compare-and-set that both won": (
            [
                WRITE_X,
                cas("c1", "x", "a", 2, 5, succeeded=True),
                cas("c2", "x", "b", 2, 5, succeeded=True),
            ],
            "no order of single steps",
        ),
        "a compare-and-set that failed for no reason": (
            [WRITE_X, cas("c", "x", "a", 2, 3, succeeded=False)],
            "no order of single steps",
        ),
        "a read of what a compare-and-set had replaced": (
            [WRITE_X, cas("c", "x", "y", 2, 3, succeeded=True), read("r", "x", 4, 5)],
            'CAS "x" "y" .* had overwritten that before',
        ),
    }.items()
} | {
    name: (DICTIONARY, *bad)
    for name, bad in {
        "a lost increment": (
            [increment("i1", 1, 0, 5), increment("i2", 1, 0, 5)],
            "no order of single steps",
        ),
        "an increment applied again by a retry": (
            [increment("i1", 1, 0, 5), increment("i2", 3, 6, 7)],
            'no order of single steps of \'k\' .* "1", and none of these fits: i2 INCR "k" -> 3',
        ),
        "an increment of unknown outcome applied twice": (
            [
                increment("i1", 1, 0, 1),
                indeterminate_call("i2", "INCR", "k", at=2),
                increment("i3", 3, 4, 5),
                increment("i4", 5, 6, 7),
            ],
            "no order of single steps",
        ),
        "text cut in two": (
            [
                call("a1", "APPEND", "k", "x", at=(0, 1)),
                call("a2", "APPEND", "k", "y", at=(2, 3)),
                get("r", "yx", 4, 5),
            ],
            "no order of single steps",
        ),
        "text appended twice": (
            [call("a", "APPEND", "k", "x", at=(0, 5), result=1), get("r", "xx", 6, 7)],
            "no order of single steps",
        ),
        "deleted twice": (
            [
                PUT_X,
                call("d1", "DEL", "k", at=(2, 5), result=1),
                call("d2", "DEL", "k", at=(2, 5), result=1),
            ],
            "no order of single steps",
        ),
        "one key of two": (
            [
                put("w1", "x", 0, 1),
                call("r1", "GET", "l", at=(2, 3), result="x"),
                get("r2", "x", 2, 3),
            ],
            "nobody ever wrote",
        ),
        "one key set after the other": (
            [
                call("m1", "MSET", "k", "1", "l", "1", at=(0, 5), result=True),
                call("g", "MGET", "k", "l", at=(2, 3), result=("1", None)),
                get("r", "1", 6, 7),
            ],
            "no order of single steps of 'k', 'l'",
        ),
        "several keys set back": (
            [
                PUT_X,
                call("m1", "MSET", "k", "1", "l", "1", at=(2, 3), result=True),
                get("r", "x", 4, 5),
            ],
            'MSET "k" "1" "l" "1" .* had overwritten that before',
        ),
        "two keys that came in two orders": (
            [
                call("c1", "SET", "k", "x", "NX", at=(0, 9), result=True),
                call("c2", "SET", "l", "x", "NX", at=(0, 9), result=True),
                call("g1", "MGET", "k", "l", at=(2, 3), result=("x", None)),
                call("g2", "MGET", "k", "l", at=(4, 5), result=(None, "x")),
            ],
            "no order of single steps",
        ),
        "both set what was not there": (
            [
                call("w1", "SET", "k", "x", "NX", at=(0, 5), result=True),
                call("w2", "SET", "k", "y", "NX", at=(0, 5), result=True),
            ],
            "no order of single steps",
        ),
        "a key too few": (
            [PUT_X, call("k1", "KEYS", "*", at=(3, 4), result=())],
            'no order of single steps explains .* there is k "x", and none of these fits',
        ),
        "a key that comes and goes": (
            [
                PUT_X,
                indeterminate_call("w2", "SET", "l", "y", at=2),
                call("s1", "SCAN", "0", at=(3, 4), result=("0", ("k", "l"))),
                call("n1", "DBSIZE", at=(5, 6), result=1),
            ],
            "no order of single steps",
        ),
        "what was done told as a number": (
            [call("w1", "SET", "k", "x", at=(0, 1), result=1)],
            "no order of single steps",
        ),
    }.items()
}


@pytest.mark.parametrize("machine,history", LINEARIZABLE.values(), ids=LINEARIZABLE)
def test_a_history_that_one_order_explains_is_linearizable(
    machine: StateMachine, history: list[Operation]
) -> None:
    assert find_violation(history, machine) == ()
    assert find_violation(history[::-1], machine) == ()
    check_linearizable(history, machine)


@pytest.mark.parametrize("machine,history,error", NOT_LINEARIZABLE.values(), ids=NOT_LINEARIZABLE)
def test_a_history_that_no_order_explains_is_a_violation(
    machine: StateMachine, history: list[Operation], error: str
) -> None:
    assert find_violation(history, machine) != ()
    with pytest.raises(InvariantViolation, match=rf"I11 Linearizable: .*{error}"):
        check_linearizable(history, machine)


def test_the_violation_names_the_offending_call() -> None:
    stale = read("r", "x", 4, 5)

    assert find_violation([WRITE_X, WRITE_Y, stale]) == (stale,)


def test_the_violation_names_the_link_from_the_clients_reply() -> None:
    stale = call("c/3", "GET", result="x", at=(4, 5), link=7)

    with pytest.raises(InvariantViolation) as violated:
        check_linearizable([WRITE_X, WRITE_Y, stale])

    assert violated.value.link == 7
    assert "c/3" in violated.value.explanation


@pytest.mark.parametrize("links", [(1, 2, 3), (1, 3, 2), (3, 1, 2)])
def test_link_numbers_do_not_change_the_verdict(links: tuple[int, int, int]) -> None:
    good = [write("w1", "x", 0, 5), write("w2", "y", 0, 5), read("r", "x", 6, 7)]
    bad = [write("w1", "x", 0, 1), write("w2", "y", 2, 5), read("r", "x", 6, 7)]

    for history, is_linearizable in ((good, True), (bad, False)):
        with_links = [replace(o, link=link) for o, link in zip(history, links, strict=True)]
        assert (find_violation(with_links) == ()) is is_linearizable


# ------------------------------------------------------------------------------------ brute force

KEYS = st.sampled_from(("k", "l"))
VALUES = st.sampled_from(("x", "1"))
INTERVALS = st.tuples(st.integers(0, 12), st.integers(0, 6))


def command_and_result(
    name: str, *arguments: st.SearchStrategy[str], results: Sequence[object]
) -> st.SearchStrategy[tuple[Command, object]]:
    """Generate a command and one of its possible *results*."""
    command = st.tuples(st.just(name), *arguments)
    return st.tuples(command, st.sampled_from(results))


READS_AND_WRITES = st.one_of(
    command_and_result("GET", results=(None, "x", "1")),
    command_and_result("SET", VALUES, results=(True,)),
)
REGISTER_CALLS = st.one_of(
    READS_AND_WRITES,
    command_and_result("CAS", VALUES, results=(True, False)),
    command_and_result("CAS", VALUES, VALUES, results=(True, False)),
)
SINGLE_KEY_CALLS = st.one_of(
    command_and_result("GET", KEYS, results=(None, "x", "1", "2", "xx")),
    command_and_result("SET", KEYS, VALUES, results=(True,)),
    command_and_result("SET", KEYS, VALUES, st.sampled_from(("NX", "XX")), results=(True, False)),
    command_and_result("DEL", KEYS, results=(0, 1)),
    command_and_result("CAS", KEYS, VALUES, VALUES, results=(True, False)),
    command_and_result("INCR", KEYS, results=(1, 2, NOT_AN_INTEGER)),
    command_and_result("APPEND", KEYS, VALUES, results=(1, 2)),
)
MULTI_KEY_CALLS = st.one_of(
    command_and_result("MSET", KEYS, VALUES, KEYS, VALUES, results=(True,)),
    command_and_result(
        "MGET", KEYS, KEYS, results=((None, None), ("x", "x"), ("x", None), ("1", "x"))
    ),
    command_and_result("KEYS", st.just("*"), results=((), ("k",), ("l",), ("k", "l"))),
    command_and_result("DBSIZE", results=(0, 1, 2)),
)
STATUSES = st.sampled_from((Status.OK, Status.OK, Status.UNKNOWN, Status.REFUSED))


def histories(
    commands: st.SearchStrategy[tuple[Command, object]],
) -> st.SearchStrategy[list[Operation]]:
    """Generate a history of at most five calls."""

    def to_history(samples):
        history = []
        for number, sample in enumerate(samples):
            (command, result), (start, length), status, has_result = sample
            recorded = result if has_result else UNTOLD
            at = (start, start + length)
            history.append(call(f"o{number}", *command, at=at, result=recorded, status=status))
        return history

    calls = st.tuples(commands, INTERVALS, STATUSES, st.booleans())
    return st.lists(calls, max_size=5).map(to_history)


@settings(max_examples=400)
@given(
    st.one_of(
        st.tuples(st.just(REGISTER), histories(READS_AND_WRITES)),
        st.tuples(st.just(REGISTER), histories(REGISTER_CALLS)),
        st.tuples(st.just(DICTIONARY), histories(SINGLE_KEY_CALLS)),
        st.tuples(st.just(DICTIONARY), histories(st.one_of(SINGLE_KEY_CALLS, MULTI_KEY_CALLS))),
    )
)
def test_the_search_agrees_with_trying_every_order(
    case: tuple[StateMachine, list[Operation]],
) -> None:
    machine, history = case

    assert (find_violation(history, machine) == ()) == any_order_explains(history, machine)


def any_order_explains(history: list[Operation], machine: StateMachine) -> bool:
    """Try every order of every subset of the operations that may have taken effect."""
    happened = [o for o in history if o.status is not Status.REFUSED]
    return can_linearize_from(happened, machine, machine.initial())


def can_linearize_from(remaining: list[Operation], machine: StateMachine, state: State) -> bool:
    """Return whether *remaining* is linearizable from *state*. Unknown outcomes may be omitted."""
    completed = [o for o in remaining if o.status is Status.OK]
    if not completed:
        return True
    for operation in remaining:
        if any(later.known_at < operation.called_at for later in completed):
            continue
        after, result = apply_safely(machine, state, operation.command)
        if operation.status is Status.OK and not result_matches(operation, result):
            continue
        if can_linearize_from([o for o in remaining if o is not operation], machine, after):
            return True
    return False


@pytest.mark.parametrize("seed", range(3))
def test_unknown_outcomes_get_the_verdict_of_brute_force(seed: int) -> None:
    rng = Random(seed)
    verdicts = []
    for _ in range(50):
        history = [
            indeterminate_call(f"u{n}", *rng.choice(WRITES), at=rng.uniform(0, 4)) for n in range(5)
        ]
        for number in range(2):
            start = rng.uniform(0, 6)
            command, results = rng.choice(COMMANDS_WITH_RESULTS)
            at = (start, start + rng.uniform(0, 2))
            history.append(call(f"o{number}", *command, at=at, result=rng.choice(results)))
        verdicts.append(any_order_explains(history, DICTIONARY))
        assert (find_violation(history, DICTIONARY) == ()) == verdicts[-1]
    assert 5 < sum(verdicts) < 45


WRITES: tuple[Command, ...] = (
    ("SET", "k", "1"),
    ("SET", "l", "x"),
    ("INCR", "k"),
    ("INCRBY", "k", "2"),
    ("APPEND", "k", "1"),
    ("DEL", "k"),
    ("MSET", "k", "2", "l", "y"),
    ("CAS", "k", "1", "3"),
)
COMMANDS_WITH_RESULTS: tuple[tuple[Command, tuple[object, ...]], ...] = (
    (("GET", "k"), (None, "1", "2", "3", "11", "21", "13")),
    (("INCR", "k"), (1, 2, 3, 4, 12)),
    (("MGET", "k", "l"), ((None, "x"), ("2", "y"), ("1", None), ("3", "y"), ("2", "x"))),
    (("DBSIZE",), (0, 1, 2)),
    (("CAS", "k", "1", "5"), (True, False)),
)


def test_brute_force_finds_both_verdicts_often() -> None:
    """The comparison with brute force must not be vacuous."""
    rng = Random(2)
    verdicts = []
    for _ in range(200):
        history = []
        for number in range(4):
            start = rng.uniform(0, 10)
            end = start + rng.uniform(0, 6)
            value = rng.choice("xy")
            make = write if rng.random() < 0.5 else read
            history.append(make(f"o{number}", value, start, end))
        verdicts.append(any_order_explains(history, REGISTER))
        assert (find_violation(history) == ()) == verdicts[-1]
    assert 20 < sum(verdicts) < 180


# ---------------------------------------------------------------------------------- long histories


def generate_linearizable_history(
    rng: Random,
    count: int,
    *,
    clients: int,
    timeout_fraction: float,
    has_multi_key_reads: bool = False,
    keys: str = "kl",
) -> list[Operation]:
    """Generate *count* calls on a dictionary. Each character of *keys* is a key."""
    state = DICTIONARY.initial()
    history = []
    for number in range(count):
        instant = float(number)
        key = rng.choice(keys)
        command: Command = rng.choice(
            (("GET", key), ("GET", key), ("SET", key, f"v{number}"), ("APPEND", key, f"v{number}"))
        )
        if command[0] == "APPEND" and len(state.get(key, "")) > 40:
            command = ("DEL", key)
        if has_multi_key_reads and rng.random() < 0.1:
            command = rng.choice((("KEYS", "*"), ("DBSIZE",), ("MGET", "k", "l")))
        is_lost = rng.random() < timeout_fraction
        result: object = None
        if not (is_lost and rng.random() < 0.5):
            state, result = DICTIONARY.apply(state, command)
        history.append(
            call(
                f"c{number % clients}/{number}",
                *command,
                at=(instant - rng.uniform(0, clients / 2), instant + rng.uniform(0, clients / 2)),
                result=UNTOLD if is_lost else result,
                status=Status.UNKNOWN if is_lost else Status.OK,
            )
        )
    return history


@pytest.mark.parametrize(
    "clients,timeout_fraction,has_multi_key_reads",
    [(3, 0.0, False), (10, 0.0, False), (3, 0.02, False), (3, 0.0, True), (3, 0.01, True)],
)
def test_a_long_history_is_checked_without_an_exponential_search(
    clients: int,
    timeout_fraction: float,
    has_multi_key_reads: bool,
) -> None:
    history = generate_linearizable_history(
        Random(1),
        4000,
        clients=clients,
        timeout_fraction=timeout_fraction,
        has_multi_key_reads=has_multi_key_reads,
    )

    assert find_violation(history, DICTIONARY) == ()


def test_one_wrong_read_in_a_long_history_is_found() -> None:
    history = generate_linearizable_history(Random(1), 4000, clients=4, timeout_fraction=0.01)
    wrong = next(
        index
        for index, operation in enumerate(history)
        if index > 2000 and operation.command[0] == "GET" and operation.status is Status.OK
    )
    history[wrong] = replace(history[wrong], result="never written")

    assert history[wrong].name in {o.name for o in find_violation(history, DICTIONARY)}


def test_links_guide_the_search_through_many_concurrent_calls() -> None:
    """Trying every order of forty concurrent calls would never finish."""
    rng = Random(7)
    history = []
    value = None
    for link in range(400):
        at = (link + rng.uniform(-20, 0), link + rng.uniform(0, 20))
        if rng.random() < 0.5:
            value = f"v{link}"
            operation = call(f"c{link}/1", "SET", value, at=at)
        else:
            operation = call(f"c{link}/1", "GET", at=at, result=value)
        history.append(replace(operation, link=link))

    assert find_violation(history) == ()


def test_links_guide_the_search_past_unanswered_calls() -> None:
    rng = Random(11)
    history = []
    state = DICTIONARY.initial()
    for link in range(400):
        command: Command = rng.choice(
            (("INCR", "n"), ("INCRBY", "n", "3"), ("APPEND", "k", "x"), ("MGET", "k", "n"))
        )
        state, result = DICTIONARY.apply(state, command)
        operation = call(
            f"c{link}/1",
            *command,
            at=(link + rng.uniform(-10, 0), link + rng.uniform(0, 10)),
            result=result,
            link=link,
        )
        is_lost = rng.random() < 0.2
        history.append(
            replace(operation, status=Status.UNKNOWN, result=UNTOLD) if is_lost else operation
        )

    assert find_violation(history, DICTIONARY) == ()


def test_an_overlong_search_gives_up_with_a_clear_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """No subset of the thirty indeterminate writes yields 31 keys."""
    monkeypatch.setattr(search, "TRIES_MAX", 2_000)
    history = [indeterminate_call(f"u{n}/1", "SET", f"k{n}", "x", at=0) for n in range(30)]
    history.append(call("r/1", "DBSIZE", at=(1, 2), result=31))

    with pytest.raises(UndecidedError, match=r"cannot tell whether .*: 2,000 were tried"):
        check_linearizable(history, DICTIONARY)
    with pytest.raises(UndecidedError):
        find_violation(history, DICTIONARY)


def test_a_wrong_key_is_found_though_the_search_gives_up_on_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search, "TRIES_MAX", 3)
    hard = [
        replace(o, name=f"h{o.name}")
        for o in (PUT_X, PUT_Y, get("r", "y", 4, 5), get("s", "y", 6, 7))
    ]
    wrong = call("z/1", "GET", "z", at=(0, 1), result="never written")

    with pytest.raises(UndecidedError):
        check_linearizable(hard, DICTIONARY)
    assert find_violation([*hard, wrong], DICTIONARY) == (wrong,)


@pytest.mark.parametrize("seed", range(3))
def test_many_unknown_outcomes_on_one_key_are_checked(seed: int) -> None:
    history = generate_linearizable_history(
        Random(seed), 1000, clients=10, timeout_fraction=0.065, keys="k"
    )

    assert find_violation(history, DICTIONARY) == ()


@pytest.mark.parametrize("seen, is_linearizable", [(None, True), ("v", False)])
def test_a_write_that_the_quota_refused_did_not_happen(
    seen: str | None, is_linearizable: bool
) -> None:
    refused = Failure("OOM the state would exceed its quota of 1 MiB")
    pipeline = pack_pipeline([("SET", "k", "v"), ("INCR", "n")], reads=False)
    history = [
        call("a", "SET", "k", "v", at=(0, 1), result=refused),
        call("b", *pipeline, at=(2, 3), result=(refused, 1)),
        call("c", "MGET", "k", "n", at=(4, 5), result=(seen, "1")),
    ]

    assert (find_violation(history, PipelinedMachine(DICTIONARY)) == ()) == is_linearizable


def test_an_append_keeps_its_size_limit_when_unobserved_values_are_merged() -> None:
    """The last argument of this APPEND is a size limit, not the string to append."""
    machine = Dictionary()
    commands = [("SET", "k", "abcd"), ("APPEND", "k", "efgh", "3")]
    _, results = machine.apply_all(machine.initial(), commands)
    history = [
        Operation(name=f"c/{n}", command=command, result=result, called_at=n, returned_at=n + 0.5)
        for n, (command, result) in enumerate(zip(commands, results, strict=True))
    ]

    assert find_violation(history, machine) == ()


@pytest.mark.parametrize(
    "commands",
    [
        [("SETRANGE", "k", "0", "x"), ("GET", "k")],
        [("GETRANGE", "k", "1", "2")],
        [("FINGERPRINT", "k")],  # It returns a hash of the value.
    ],
)
def test_a_partly_observed_string_is_not_treated_as_unobserved(
    commands: list[tuple[str, ...]],
) -> None:
    """The search would otherwise reject a correct history."""
    commands = [("SET", "k", "abcd"), ("SET", "k", "efgh"), *commands]
    _, results = DICTIONARY.apply_all(DICTIONARY.initial(), commands)
    history = [
        call(f"c/{n}", *command, at=(n, n + 0.5), result=result)
        for n, (command, result) in enumerate(zip(commands, results, strict=True))
    ]

    assert not isinstance(results[-1], Failure)
    assert find_violation(history, DICTIONARY) == ()
