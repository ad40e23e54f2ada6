"""Tests pipelines and transactions: several commands packed into one replicated request."""

from collections.abc import Sequence

import pytest
from typing_extensions import override

from multipaxos.machines.commands.expiry import TOO_MUCH_TO_WATCH
from multipaxos.machines.commands.publishing import publish_commands
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine, unwrap_machine
from multipaxos.machines.execution.running import NOT_ONLY_READS
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.json_values import fingerprint, result_from_json, result_to_json
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import (
    MALFORMED,
    commands_of,
    expect_result,
    pack_conditional_transaction,
    pack_pipeline,
    pack_script_effects,
    pack_transaction,
    unpack,
)
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.state_machine import (
    RESULT_DEPTH_MAX,
    Command,
    CommandForm,
    Failure,
    Result,
    State,
    StateMachine,
    apply_safely,
    changes_of,
)

DICTIONARY = PipelinedMachine(Dictionary())


def pipeline(*commands: Command, reads: bool = False) -> Command:
    return pack_pipeline(commands, reads=reads)


@pytest.mark.parametrize(
    "commands",
    [
        [("SET", "a", "1"), ("GET", "a")],
        [("DBSIZE",)],
        [("SET", "2", "3"), ("SET", "1", "GET"), ("GET", "")],
        [("GET", str(n)) for n in range(500)],
    ],
)
def test_unpack_reverses_pack(commands: Sequence[Command]) -> None:
    packed = pack_pipeline(commands, reads=False)

    assert unpack(packed) == commands_of(packed) == tuple(commands)
    # unpack() caches its last result, which it must not return for another pipeline.
    assert unpack(pack_pipeline(commands[:1], reads=True)) == tuple(commands[:1])


@pytest.mark.parametrize(
    "command",
    [
        ("PIPELINE", "2", "GET"),
        ("PIPELINE", "x", "GET"),
        ("PIPELINE", "0", "1", "GET"),
        ("PIPELINE", "-1", "GET"),
        ("READS", "1", "GET", "1"),
        ("READS", ""),
        ("PIPELINE",),
    ],
)
def test_a_malformed_pipeline_fails_and_changes_nothing(command: Command) -> None:
    """A server of another release may have proposed the pipeline, so it must not stop a server."""
    state = Map({"a": "1"})

    assert DICTIONARY.refusal(command) == MALFORMED
    assert apply_safely(DICTIONARY, state, command) == (state, Failure(MALFORMED))
    assert commands_of(command) in ((command,), ())


def test_commands_are_applied_in_order() -> None:
    command = pipeline(
        ("SET", "a", "1"), ("INCR", "a"), ("GET", "a"), ("SET", "b", "x"), ("DEL", "a", "c")
    )

    after, result = DICTIONARY.apply(Map(), command)

    assert after == Map({"b": "x"})
    assert result == (True, 2, "2", True, 1)


def test_a_failing_command_does_not_stop_the_others() -> None:
    command = pipeline(("SET", "a", "x"), ("INCR", "a"), ("FLY",), ("SET",), ("SET", "a", "y"))

    after, result = apply_safely(DICTIONARY, Map(), command)

    assert after == Map({"a": "y"})
    assert isinstance(result, tuple)
    assert [type(item) for item in result] == [bool, Failure, Failure, Failure, bool]


def test_a_nested_pipeline_is_refused() -> None:
    """With nesting, the cost of a link would be unbounded."""
    inside = pipeline(("SET", "a", "1"))

    after, result = DICTIONARY.apply(Map(), pipeline(inside, ("SET", "b", "2")))

    assert after == Map({"b": "2"})
    assert isinstance(result, tuple)
    assert isinstance(result[0], Failure)


def test_a_read_that_an_older_chain_lacks_fails_alone() -> None:
    """A server batches the reads of many clients, even during an upgrade."""
    state = Map({"a": "1"})
    reads = pipeline(("GET", "a"), ("XLEN", "s"), reads=True)

    # Version 6 of the state machine has no streams.
    _, results = DICTIONARY.of_version(6).apply(state, reads)

    assert results == ("1", Failure("ERR unknown command 'XLEN'"))


def test_a_pipeline_of_reads_is_a_read() -> None:
    state = Map({"a": "1"})
    reads = pipeline(("GET", "a"), ("GET", "b"), reads=True)
    mislabelled = pipeline(("GET", "a"), ("SET", "a", "2"), reads=True)

    assert DICTIONARY.is_read(reads)
    assert DICTIONARY.apply(state, reads) == (state, ("1", None))
    assert DICTIONARY.is_read(mislabelled)
    assert DICTIONARY.apply(state, mislabelled) == (state, (NOT_ONLY_READS, NOT_ONLY_READS))
    assert not DICTIONARY.is_read(pipeline(("GET", "a")))


def test_keys_and_changes_are_those_of_all_commands() -> None:
    command = pipeline(
        ("SET", "a", "1"), ("MSET", "b", "2", "a", "3"), ("GET", "c"), ("SET", "d", "4")
    )
    before = Map({"d": "4"})
    after, _ = DICTIONARY.apply(before, command)

    assert DICTIONARY.keys(command) == ("a", "b", "c", "d")
    assert DICTIONARY.changes(before, after, command) == (("a", "3"), ("b", "2"))


def test_each_command_of_a_pipeline_has_changes_of_its_own() -> None:
    """A pipeline may combine the commands of many callers. A transaction is a single change."""
    twice: list[Command] = [("INCR", "a"), ("GET", "a"), ("INCR", "a")]
    state = Map({"a": "1"})

    assert changes_of([pipeline(*twice)], state, DICTIONARY) == (("a", "2"), ("a", "3"))
    assert changes_of([pack_transaction({}, twice)], state, DICTIONARY) == (("a", "3"),)
    assert changes_of(twice, state, Dictionary()) == (("a", "2"), ("a", "3"))


def test_single_commands_go_straight_to_the_machine() -> None:
    machine = PipelinedMachine(Register())
    unwrapped = Register()

    for command in (("SET", "x"), ("GET",), ("CAS", "x"), ("FLY",), ("SET",)):
        assert machine.refusal(command) == unwrapped.refusal(command)
        assert apply_safely(machine, "x", command) == apply_safely(unwrapped, "x", command)
        assert machine.keys(command) == unwrapped.keys(command)
    assert machine.is_read(("GET",))
    assert machine.changes("x", "y", ("SET", "y")) == ((None, "y"),)
    assert (machine.initial(), machine.kind) == (None, "register")
    assert machine.forms == unwrapped.forms
    assert machine.summary("x") == unwrapped.summary("x")
    assert (machine.is_keyed, PipelinedMachine(FirstRegister()).is_keyed) == (True, False)
    assert unwrap_machine(machine) is machine.machine
    assert unwrap_machine(unwrapped) is unwrapped


class NestedResultMachine(StateMachine):
    """Returns a result with the maximum nesting depth."""

    kind = "deep"
    forms = {"DIVE": CommandForm(usage="DIVE")}  # noqa: RUF012 - a constant

    @override
    def initial(self) -> State:
        return None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        result: Result = "bottom"
        for _ in range(RESULT_DEPTH_MAX):
            result = (result,)
        return state, result


def test_results_of_a_pipeline_can_be_read_back_however_deep_they_are() -> None:
    """A pipeline adds one level of nesting to its commands' results."""
    machine = PipelinedMachine(GuardedMachine(NestedResultMachine()))

    _, result = machine.apply(None, pipeline(("DIVE",), ("DIVE",)))

    assert isinstance(result, tuple)
    assert result[0] == machine.apply(None, ("DIVE",))[1]
    assert result_from_json(result_to_json(result)) == result


def test_keys_of_all_includes_the_keys_inside_pipelines() -> None:
    machine = PipelinedMachine(Dictionary())
    pipeline = pack_pipeline([("SET", "a", "1"), ("DEL", "b", "c")], reads=False)

    commands = [pipeline, ("INCR", "d"), ("MSET", "a", "2", "e", "3")]

    assert machine.keys_of_all(commands) == ("a", "b", "c", "d", "e")
    assert StateMachine.keys_of_all(machine, commands) == ("a", "b", "c", "d", "e")


def test_each_command_gets_the_size_limit_of_its_machine() -> None:
    append = ("APPEND", "k", "v")

    assert DICTIONARY.bounded(append, 7) == Dictionary().bounded(append, 7) == (*append, "7")


def test_a_transaction_runs_if_the_watched_keys_are_unchanged() -> None:
    machine = PipelinedMachine(Dictionary())
    transaction = pack_transaction({"a": "1", "b": None}, [("INCR", "a"), ("GET", "a")])
    assert machine.refusal(transaction) is None

    state, results = machine.apply(Map({"a": "1"}), transaction)
    assert (dict(state), results) == ({"a": "2"}, (2, "2"))
    assert machine.apply(state, transaction) == (state, None)
    assert machine.keys(transaction) == ("a", "b")
    flush = pack_transaction({"a": "1"}, [("FLUSHALL",)])
    assert machine.keys(flush) == ()


def test_each_command_of_a_transaction_gets_its_time_and_size_limit() -> None:
    machine = PipelinedMachine(Dictionary())
    transaction = pack_transaction({"a": "1"}, [("APPEND", "a", "x"), ("EXPIREAT", "a", "9")])

    prepared = machine.bounded(machine.dated(transaction, 5000), 99)

    commands = [("APPEND", "a", "x", "99"), ("EXPIREAT", "a", "9", "NOW", "5000")]
    assert prepared == pack_transaction({"a": "1"}, commands)


@pytest.mark.parametrize(
    "read, change",
    [
        ("GET a", "APPEND a x"),
        ("GET b", "SET b x"),
        ("EXISTS a b", "SET b x"),
        ("KEYS *", "RENAME a b"),
        ("FINGERPRINT a", "EXPIRE a 5"),
        ("FINGERPRINT a b", "DEL a"),
    ],
)
def test_a_condition_holds_until_its_read_has_another_result(read: str, change: str) -> None:
    machine = PipelinedMachine(Dictionary())
    state = Map({"a": "x" * 10_000})
    arguments = tuple(read.split())
    condition = expect_result(arguments, machine.apply(state, arguments)[1])
    transaction = pack_conditional_transaction([condition], [("INCR", "n")])
    changed, _ = machine.apply(state, tuple(change.split()))

    assert apply_safely(machine, state, transaction)[1] == (1,)
    assert apply_safely(machine, changed, transaction) == (changed, None)
    assert sum(map(len, transaction)) < 100


def test_different_results_have_different_fingerprints() -> None:
    results: list[Result] = [None, "None", "", 1, "1", True, (), ("",), ("a", "b"), ("ab",)]

    assert len({*map(fingerprint, [*results, Failure(""), Failure("1")])}) == len(results) + 2


def test_an_oversized_value_is_not_fingerprinted() -> None:
    """Hashing the value would block the server for too long."""
    state = Map({"a": "x" * 2**20})

    assert Dictionary().apply(state, ("FINGERPRINT", *"a" * 129))[1] == Failure(TOO_MUCH_TO_WATCH)


@pytest.mark.parametrize("read, version", [("GET a", 2), ("", 3), ("DEL a", 3), ("GET", 3)])
def test_a_condition_needs_a_valid_read_and_version_3(read: str, version: int) -> None:
    """Servers of the second release do not know such conditions."""
    transaction = pack_conditional_transaction(
        [expect_result(tuple(read.split()), None)], [("INCR", "n")]
    )

    assert PipelinedMachine(Dictionary()).of_version(version).refusal(transaction) is not None


def test_the_effects_of_a_script_need_version_7() -> None:
    """Release 0.5.0 would mistake the script's reply for an unknown condition."""
    machine = PipelinedMachine(Dictionary())
    effects = pack_script_effects(("", "", ":1"), [("INCR", "n")])

    assert machine.refusal(effects) is None
    assert machine.of_version(6).refusal(effects) == MALFORMED


@pytest.mark.parametrize(
    "command", [("TRANSACTION", "9", "GET"), ("TRANSACTION", "1", "WATCHED", "1", "DBSIZE")]
)
def test_a_malformed_transaction_is_refused(command: Command) -> None:
    machine = PipelinedMachine(Dictionary())

    assert machine.dated(command, 0) == command
    assert machine.refusal(command) is not None


@pytest.mark.parametrize(
    "command",
    [
        pack_conditional_transaction([], [("SET", "a", "2"), ("HSET", "h", "field")]),
        pack_conditional_transaction([], [("SET", "a", "2"), ("NOSUCH",)]),
        pack_conditional_transaction([], [("SET", "a", "2"), ("LPOP", "a")]),
        # WATCHED, like AT below, is a transaction's condition, not a command.
        pack_conditional_transaction([], [("SET", "a", "2"), ("WATCHED", "a")]),
        pack_conditional_transaction([], []),
        pack_conditional_transaction([("AT", "never")], [("SET", "a", "2")]),
        pipeline(("SET", "a", "2"), ("NOSUCH",)),
        ("TRANSACTION", "3", "SET", "a", "2", "9", "GET"),
        ("PIPELINE", "x"),
        ("PIPELINE",),
    ],
)
def test_validating_a_request_while_it_runs_equals_validating_it_first(
    command: Command,
) -> None:
    """An invalid command rolls back the transaction; a command that merely fails does not."""
    before = Map({"a": "1"})

    after, result, _, _ = apply_within_quota(
        quota_mib=0, machine=DICTIONARY, before=measure_state(before), command=command, time=0
    )

    assert (after.state, result) == apply_safely(DICTIONARY, before, command)


def test_a_long_list_of_keys_is_parsed_like_a_short_one() -> None:
    state, _ = DICTIONARY.apply(Map(), ("RPUSH", "9", "task"))

    assert DICTIONARY.apply(state, ("BLPOP", *"0123456789", "1.5")) == (Map(), ("9", "task"))


def test_only_a_publish_is_a_message() -> None:
    requests = [("SET", "a", "1"), ("SET", "a", "PUBLISH"), pipeline(("PUBLISH", "news", "hi"))]

    assert [*publish_commands(DICTIONARY, requests)] == [("PUBLISH", "news", "hi")]
