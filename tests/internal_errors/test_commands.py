"""
An exception in any state machine command fails only that request, and stops no server.

The exception is injected into each command in turn, and sent through each request path: a pipeline,
a transaction, a script and so on.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from harness.virtual.request_paths import (
    ATOMIC_PATHS,
    NON_ATOMIC_PATHS,
    RequestPath,
    SimulatedStore,
)

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Chosen, RequestID, Snapshot, Update, Updates
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    SETUP_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
)
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.collections.tree import Tree
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS
from multipaxos.machines.declaring.declarations import Declaration, run_to_completion
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.internal_errors import INTERNAL_ERROR, INTERNAL_ERROR_TEXT, reraise_bugs
from multipaxos.machines.keyed_machine import COMMANDS, LOCAL_COMMANDS
from multipaxos.machines.pipelines import (
    pack_conditional_transaction,
    pack_pipeline,
    pack_script_effects,
)
from multipaxos.machines.state_machine import Command, CommandFailedError, Failure
from multipaxos.machines.version_gates import NEWEST_VERSION

MACHINE = find_machine("dictionary")  # The key-value state machine.
# Leave out the commands that the client connection handles itself.
MACHINE_COMMANDS = [name for name in COMMANDS if name not in COMMAND_TABLE]
SETUP: list[RawCommand] = [*SETUP_COMMANDS, (b"MSET", b"a", b"1", b"b", b"2")]
UNRELATED_WRITE: RawCommand = (b"SETNX", b"innocent", b"1")


class InjectedError(Exception):
    """Stands for a bug."""


def _send_after_watch(store: SimulatedStore, commands: Sequence[RawCommand]) -> list[Any]:
    store.send([(b"WATCH", b"a", b"al")])
    return ATOMIC_PATHS["transaction"](store, commands)


REQUEST_PATHS: dict[str, RequestPath] = (
    NON_ATOMIC_PATHS | ATOMIC_PATHS | {"after WATCH": _send_after_watch}
)
PROXIED_PATHS = ("pipeline", "transaction", "script", "after WATCH")


def with_bug(declaration: Declaration) -> Callable[..., Any]:
    """Return a function that does all the work of *declaration*, and then raises an exception."""
    function = declaration.function

    def failing(*arguments: Any) -> None:
        with suppress(CommandFailedError):
            result = function(*arguments)
            if declaration.scans_keys:
                run_to_completion(result)
        raise InjectedError

    def failing_scan(*arguments: Any) -> Iterator[None]:
        yield failing(*arguments)  # type: ignore[func-returns-value]

    return failing_scan if declaration.scans_keys else failing


def generate_valid_command(name: str) -> tuple[RawCommand, Command]:
    """Return a valid command of this *name* that does not block."""

    def prepare(raw_command: RawCommand) -> Command:
        return MACHINE.dated(
            decode_command(MACHINE, raw_command[0].decode(), raw_command[1:]), generator.now
        )

    generator = RedisCommandGenerator(Random(name), COMMANDS)
    state, _ = MACHINE.apply_all(MACHINE.initial(), map(prepare, SETUP))
    while True:
        raw_command = generator.command(name)
        command = prepare(raw_command)
        result = MACHINE.apply(state, command)[1]
        if not (isinstance(result, Failure) or (name in BLOCKING_COMMANDS and result is None)):
            return raw_command, command


EXAMPLES = {name: generate_valid_command(name) for name in MACHINE_COMMANDS}


@pytest.mark.slow
@pytest.mark.parametrize(
    "path, is_proxied",
    [(path, False) for path in REQUEST_PATHS] + [(path, True) for path in PROXIED_PATHS],
)
def test_a_bug_in_a_command_fails_its_request_and_changes_nothing(
    path: str, is_proxied: bool, internal_errors: list[Exception]
) -> None:
    store = SimulatedStore(has_master=True)
    if is_proxied:
        store.use_proxy()
    store.send(SETUP)
    replicas = [server.replica for server in store.cluster.servers.values()]
    store.cluster.run(0.1)
    before = replicas[0].snapshot.value

    refused = LOCAL_COMMANDS if path in ("transaction", "after WATCH") else ()

    for name in MACHINE_COMMANDS:
        if name in refused:
            continue  # It never runs on this path: see tests/runtime/test_key_orders.py.
        raw_command, _ = EXAMPLES[name]
        commands = [raw_command]
        if path not in NON_ATOMIC_PATHS and name != "SETNX":
            # In an atomic request, the write before the bug must be rolled back too.
            commands.insert(0, UNRELATED_WRITE)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(COMMANDS[name], "function", with_bug(COMMANDS[name]))
            *_, reply = REQUEST_PATHS[path](store, commands)
            store.cluster.run(0.02)

        assert INTERNAL_ERROR_TEXT in reply, name
        assert {*map(type, internal_errors)} == {InjectedError}, name
        internal_errors.clear()
        assert [replica.snapshot.value for replica in replicas] == [before] * 3, name
        assert len({(replica.instance, replica.snapshot.digest) for replica in replicas}) == 1, name
    assert store.send([UNRELATED_WRITE]) == [1]


def _apply_in_link(*commands: Command, version: int = NEWEST_VERSION) -> tuple[Snapshot, list[Any]]:
    """Return the snapshot after a link with *commands*, and their results."""
    rules = Rules(sessions_max=9, machine_version=version, quota_mib=1)
    before = Snapshot(value=MACHINE.initial(), charter=Charter(members=(), rules=rules, since=0))
    updates = [
        Update(request_id=RequestID(f"c{number}", 1), command=command, since=1)
        for number, command in enumerate(commands)
    ]
    effect = apply_link(before, 1, Updates(updates=tuple(updates)), machine=MACHINE, sessions_max=9)
    results = [outcome.result for _, outcome in effect.outcomes if isinstance(outcome, Chosen)]
    return effect.snapshot, results


def _failing_function(error: type[Exception]) -> Callable[..., Any]:
    def fail(*_: object) -> None:
        raise error

    return fail


@pytest.mark.slow
@pytest.mark.parametrize("name", MACHINE_COMMANDS)
def test_a_link_is_applied_although_a_parser_fails(
    name: str, monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """A server of another release may have proposed the command."""
    declaration, command = COMMANDS[name], EXAMPLES[name][1]
    monkeypatch.setattr(declaration, "fast_path_length", 0)
    for method in ("parse", "split"):
        monkeypatch.setattr(
            declaration.syntax, method, _failing_function(InjectedError), raising=False
        )
    other = ("INCR", "n") if name != "INCR" else ("INCRBY", "n", "1")

    _, results = _apply_in_link(command, pack_pipeline([other, command, other], reads=False))

    assert results == [INTERNAL_ERROR, (1, INTERNAL_ERROR, 2)]
    internal_errors.clear()


def test_only_one_of_the_reads_that_share_a_request_fails(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """The reads may come from different clients."""
    monkeypatch.setattr(COMMANDS["GET"], "function", _failing_function(InjectedError))
    reads = [("EXISTS", "a"), ("GET", "a")]
    state = MACHINE.initial()

    assert MACHINE.apply(state, pack_pipeline(reads, reads=True))[1] == (0, INTERNAL_ERROR)
    assert MACHINE.apply_all(state, reads)[1] == (0, INTERNAL_ERROR)
    internal_errors.clear()


def test_a_transaction_with_a_bug_leaves_the_state_unchanged(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """Tools that replay a log call the machine without a link."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _failing_function(InjectedError))
    transaction = pack_conditional_transaction([], [("SET", "a", "1"), ("INCR", "n")])

    assert MACHINE.apply(MACHINE.initial(), transaction) == (MACHINE.initial(), INTERNAL_ERROR)
    assert internal_errors.pop()


def test_a_bug_in_a_custom_machine_is_not_an_internal_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Users' state machines have their own error handling, even if they extend a built-in class."""

    class Own(Dictionary):
        """A user's machine."""

    machine = Own()
    monkeypatch.setattr(machine.commands["INCR"], "function", _failing_function(InjectedError))

    with pytest.raises(InjectedError):
        apply_within_quota(
            quota_mib=0,
            machine=machine,
            before=Snapshot(value=machine.initial()).tally(),
            command=("INCR", "n"),
            time=0,
        )


def test_reraise_bugs_propagates_the_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator and the fuzzer must not overlook an exception."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _failing_function(InjectedError))

    with pytest.raises(InjectedError), reraise_bugs():
        _apply_in_link(("INCR", "n"))


def test_a_bug_in_a_commands_delay_or_notification_hook_stops_no_server(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    state = MACHINE.initial()
    # ACQUIRE is our own command for taking a lock.
    command = ("ACQUIRE", "a", "q", "q/x:1", "mine", "5000")
    after, _ = MACHINE.apply(state, command)
    changes = MACHINE.changes(state, after, command)
    for field in ("may_delay", "notifications"):
        monkeypatch.setattr(COMMANDS["ACQUIRE"], field, _failing_function(InjectedError))

    assert not MACHINE.can_wait(state, command)  # Calls the may_delay hook.
    assert MACHINE.changes(state, after, command) == changes != ()
    assert [*map(type, internal_errors)] == [InjectedError] * 2
    internal_errors.clear()


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_a_nondeterministic_failure_is_raised_instead_of_becoming_a_result(
    error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another server may have applied the command, so this server must halt."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _failing_function(error))

    with pytest.raises(error):
        _apply_in_link(("INCR", "n"))


def test_a_scripts_writes_survive_a_bug_in_the_fast_path_of_their_replay(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """The proposer did not use the fast path, and has already acknowledged the writes."""
    writes = [("RPUSH", "l", *"abc" * 500), ("RPUSH", "l", "d"), ("RPUSH", "l", "e")]
    effects = pack_script_effects(("reply",), writes)
    flush = Tree.flush
    expected, _ = _apply_in_link(effects)

    def flush_unless_shared(tree: Any, *arguments: Any) -> Any:
        # On the fast path, consecutive writes keep a collection's tree open.
        if tree._keyspace.open_trees is not None:  # noqa: SLF001 - it has no public name
            raise InjectedError
        return flush(tree, *arguments)

    monkeypatch.setattr(Tree, "flush", flush_unless_shared)

    assert _apply_in_link(effects) == (expected, [("reply",)])
    assert internal_errors.pop()


@pytest.mark.parametrize("version", [7, NEWEST_VERSION])
@pytest.mark.parametrize("argument", ["\N{LATIN SMALL LETTER DOTLESS I}nf", "-İNF"])
def test_only_ascii_letters_spell_infinity(argument: str, version: int) -> None:
    """Such a link crashed every server of release 0.6.0, at each start."""
    _, (_, sort, add) = _apply_in_link(
        ("RPUSH", "l", argument), ("SORT", "l"), ("ZADD", "z", argument, "m"), version=version
    )

    assert sort == Failure("ERR One or more scores can't be converted into double")
    assert add == Failure("ERR value is not a valid float")
