"""An exception is planted in each declared command in turn, and met by every way in."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from tests.commands.ways import AT_ONCE, ONE_BY_ONE, Store, Way

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Chosen, RequestID, Snapshot, Update, Updates
from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.instruments.simulation.workloads.redis.declared import FILLINGS, Drawing, Words
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.collections.tree import Tree
from multipaxos.machines.commands.waits import BLOCKING
from multipaxos.machines.declaring.declarations import Declaration, finished
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.arguments import command_from
from multipaxos.machines.internal_errors import INTERNAL_ERROR, OUR_BUG, not_contained
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.pipelines import effects_of, pack, pack_conditional
from multipaxos.machines.state_machine import Command, FailedError, Failure
from multipaxos.machines.versions.earlier import NEWEST_VERSION

MACHINE = find_machine("dictionary")
SERVED = [name for name in COMMANDS if name not in TABLE]
FILLED: list[Words] = [*FILLINGS, (b"MSET", b"a", b"1", b"b", b"2")]
INNOCENT: Words = (b"SETNX", b"innocent", b"1")


class PlantedError(Exception):
    """Stands for a bug."""


def _after_watch(store: Store, commands: Sequence[Words]) -> list[Any]:
    store.send([(b"WATCH", b"a", b"al")])
    return AT_ONCE["transaction"](store, commands)


WAYS: dict[str, Way] = ONE_BY_ONE | AT_ONCE | {"after WATCH": _after_watch}
THROUGH_A_PROXY = ("pipeline", "transaction", "script", "after WATCH")


def with_bug(declared: Declaration) -> Callable[..., Any]:
    """Return a function that does all the work of *declared*, and then raises an exception."""
    function = declared.function

    def failing(*arguments: Any) -> None:
        with suppress(FailedError):
            result = function(*arguments)
            if declared.walks:
                finished(result)
        raise PlantedError

    def failing_walk(*arguments: Any) -> Iterator[None]:
        yield failing(*arguments)  # type: ignore[func-returns-value]

    return failing_walk if declared.walks else failing


def valid(name: str) -> tuple[Words, Command]:
    """Return a valid command of this *name*; if it can wait, one that finds something."""

    def proposed(words: Words) -> Command:
        return MACHINE.dated(command_from(MACHINE, words[0].decode(), words[1:]), drawing.now)

    drawing = Drawing(Random(name), COMMANDS)
    state, _ = MACHINE.apply_all(MACHINE.initial(), map(proposed, FILLED))
    while True:
        command = proposed(words := drawing.command(name))
        result = MACHINE.apply(state, command)[1]
        if not (isinstance(result, Failure) or (name in BLOCKING and result is None)):
            return words, command


EXAMPLES = {name: valid(name) for name in SERVED}


@pytest.mark.slow
@pytest.mark.parametrize(
    "way, is_proxied", [(way, False) for way in WAYS] + [(way, True) for way in THROUGH_A_PROXY]
)
def test_a_bug_in_a_command_fails_its_request_and_changes_nothing(
    way: str, is_proxied: bool, internal_errors: list[Exception]
) -> None:
    """All three servers go on, with the state that they had and equal digests."""
    store = Store(has_master=True)
    if is_proxied:
        store.use_proxy()
    store.send(FILLED)
    replicas = [server.replica for server in store.cluster.servers.values()]
    store.cluster.run(0.1)
    before = replicas[0].snapshot.value

    for name in SERVED:
        # Where all commands are one request, the write before the bug must be taken back too.
        is_one_request = way not in ONE_BY_ONE and name != "SETNX"
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(COMMANDS[name], "function", with_bug(COMMANDS[name]))
            *_, reply = WAYS[way](store, [*[INNOCENT] * is_one_request, EXAMPLES[name][0]])
            store.cluster.run(0.02)

        assert OUR_BUG in reply, name
        assert {*map(type, internal_errors)} == {PlantedError}, name
        internal_errors.clear()
        assert [one.snapshot.value for one in replicas] == [before] * 3, name
        assert len({(one.instance, one.snapshot.digest) for one in replicas}) == 1, name
    assert store.send([INNOCENT]) == [1]


def _applied(*commands: Command, version: int = NEWEST_VERSION) -> tuple[Snapshot, list[Any]]:
    """Return the snapshot after a link with *commands*, and their results."""
    rules = Rules(sessions_max=9, machine_version=version, quota_mib=1)
    before = Snapshot(value=MACHINE.initial(), charter=Charter(members=(), rules=rules, since=0))
    updates = [
        Update(request_id=RequestID(f"c{number}", 1), command=command, since=1)
        for number, command in enumerate(commands)
    ]
    effect = apply_link(before, 1, Updates(updates=tuple(updates)), machine=MACHINE, sessions_max=9)
    return effect.snapshot, [one.result for _, one in effect.outcomes if isinstance(one, Chosen)]


def _raising(error: type[Exception]) -> Callable[..., Any]:
    def fail(*_: object) -> None:
        raise error

    return fail


@pytest.mark.slow
@pytest.mark.parametrize("name", SERVED)
def test_a_link_is_applied_although_a_parser_fails(
    name: str, monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """Another release may have proposed the command. Those that share its pipeline succeed."""
    declared, command = COMMANDS[name], EXAMPLES[name][1]
    monkeypatch.setattr(declared, "plain_words", 0)
    for method in ("parse", "split"):
        monkeypatch.setattr(declared.syntax, method, _raising(PlantedError), raising=False)
    other = ("INCR", "n") if name != "INCR" else ("INCRBY", "n", "1")

    _, results = _applied(command, pack([other, command, other], reads=False))

    assert results == [INTERNAL_ERROR, (1, INTERNAL_ERROR, 2)]
    internal_errors.clear()


def test_only_one_of_the_reads_that_share_a_request_fails(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """They may come from different clients."""
    monkeypatch.setattr(COMMANDS["GET"], "function", _raising(PlantedError))
    reads, state = [("EXISTS", "a"), ("GET", "a")], MACHINE.initial()

    assert MACHINE.apply(state, pack(reads, reads=True))[1] == (0, INTERNAL_ERROR)
    assert MACHINE.apply_all(state, reads)[1] == (0, INTERNAL_ERROR)
    internal_errors.clear()


def test_a_transaction_with_a_bug_leaves_the_state_that_a_machine_was_given(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """Tools that replay a log call the machine without a link."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _raising(PlantedError))
    transaction = pack_conditional([], [("SET", "a", "1"), ("INCR", "n")])

    assert MACHINE.apply(MACHINE.initial(), transaction) == (MACHINE.initial(), INTERNAL_ERROR)
    assert internal_errors.pop()


def test_a_bug_in_a_users_machine_is_not_called_ours(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is left to the guard of such machines, even if the machine extends one of ours."""

    class Own(Dictionary):
        """A user's machine."""

    machine = Own()
    monkeypatch.setattr(machine.commands["INCR"], "function", _raising(PlantedError))

    with pytest.raises(PlantedError):
        apply_within(0, machine, Snapshot(value=machine.initial()).tally(), ("INCR", "n"), 0)


def test_a_search_for_bugs_sees_the_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator and the fuzzer must not overlook it."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _raising(PlantedError))

    with pytest.raises(PlantedError), not_contained():
        _applied(("INCR", "n"))


def test_a_bug_in_what_a_command_tells_others_stops_no_server(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """The master asks whether it can wait, and a server with watchers what it announces."""
    state, command = MACHINE.initial(), ("ACQUIRE", "a", "q", "q/x:1", "mine", "5000")
    after, _ = MACHINE.apply(state, command)
    changes = MACHINE.changes(state, after, command)
    for field in ("waits", "announces"):
        monkeypatch.setattr(COMMANDS["ACQUIRE"], field, _raising(PlantedError))

    assert not MACHINE.can_wait(state, command)
    assert MACHINE.changes(state, after, command) == changes != ()
    assert [*map(type, internal_errors)] == [PlantedError] * 2
    internal_errors.clear()


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_a_failure_that_may_differ_between_servers_is_no_result(
    error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another server may have applied the command, so this one must halt."""
    monkeypatch.setattr(COMMANDS["INCR"], "function", _raising(error))

    with pytest.raises(error):
        _applied(("INCR", "n"))


def test_the_writes_of_a_script_survive_a_bug_in_a_shortcut_of_their_replay(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[Exception]
) -> None:
    """Its proposer has not taken that shortcut, and has told the client that they are done."""
    writes = [("RPUSH", "l", *"abc" * 500), ("RPUSH", "l", "d"), ("RPUSH", "l", "e")]
    effects, store = effects_of(("reply",), writes), Tree.store
    expected, _ = _applied(effects)

    def store_unless_shared(tree: Any, *arguments: Any) -> Any:
        if tree._keys.open_trees is not None:  # noqa: SLF001 - it has no public name
            raise PlantedError
        return store(tree, *arguments)

    monkeypatch.setattr(Tree, "store", store_unless_shared)

    assert _applied(effects) == (expected, [("reply",)])
    assert internal_errors.pop()


@pytest.mark.parametrize("version", [7, NEWEST_VERSION])
@pytest.mark.parametrize("word", ["\N{LATIN SMALL LETTER DOTLESS I}nf", "-İNF"])
def test_only_ascii_letters_spell_infinity(word: str, version: int) -> None:
    """Such a link stopped every server of release 0.6.0, at each start."""
    _, (_, sort, add) = _applied(
        ("RPUSH", "l", word), ("SORT", "l"), ("ZADD", "z", word, "m"), version=version
    )

    assert sort == Failure("ERR One or more scores can't be converted into double")
    assert add == Failure("ERR value is not a valid float")
