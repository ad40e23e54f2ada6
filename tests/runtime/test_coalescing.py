"""Coalesced requests: what clients ask in one turn goes through the chain as one."""

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.coalescing import READS_MAX, Coalescer, results_of

TWO: dict[int, Command] = {1: ("SET", "a", "1"), 2: ("INCR", "b")}


def silent() -> Coalescer[int]:
    """Return coalesced requests whose outcomes go nowhere."""
    return Coalescer(Dictionary(), lambda *_: None)


def joined(*commands: Command) -> list[Command]:
    """Return the commands that *commands* are joined into."""
    return [command for _, command, _ in silent().join(dict(enumerate(commands)))]


def test_clients_share_an_id_and_its_outcome() -> None:
    """The id is used again, with the next number, once its request has an outcome."""
    told: list[tuple[dict[int, Command], Outcome]] = []
    coalescer = Coalescer[int](Dictionary(), lambda asked, end: told.append((asked, end)))
    outcome = Chosen(link=5, result=(True, 8))
    ((name, command, _),) = coalescer.join(TWO)

    assert command == ("PIPELINE", "3", "SET", "a", "1", "2", "INCR", "b")
    assert list(coalescer.under_way) == [name]
    coalescer.answer(name, outcome)
    assert told == [(TWO, outcome)]
    assert coalescer.join(TWO)[0][0] == RequestID(name.client, name.sequence + 1)


def test_each_client_gets_its_own_result() -> None:
    """If the results were too long to remember, each is told that."""
    assert results_of(Chosen(link=5, result=(True, 8)), 2) == (True, 8)
    assert results_of(Chosen(link=5, result=("a",)), 1) == (("a",),)
    assert results_of(Chosen(link=5, result="too long"), 2) == ("too long", "too long")


def test_reads_and_writes_are_coalesced_separately() -> None:
    """A master can then answer the reads locally."""
    commands = joined(("GET", "a"), ("SET", "a", "1"), ("GET", "b"))

    assert commands == [("SET", "a", "1"), ("READS", "2", "GET", "a", "2", "GET", "b")]


def test_coalesced_requests_stay_short() -> None:
    """A long value goes alone, and the values that are read together fit one message."""
    writes = joined(
        ("SET", "a", "x" * PIPELINE_CHARACTERS_MAX), ("SET", "b", "1"), ("SET", "c", "2")
    )
    reads = joined(*[("GET", "a")] * (READS_MAX + 1))

    assert list(map(len, writes)) == [3, 9]
    assert list(map(len, reads)) == [1 + 3 * READS_MAX, 2]


def test_a_coalesced_request_is_withdrawn_when_all_callers_give_up() -> None:
    """While one of them still waits, it goes on."""
    coalescer = silent()
    withdrawn: list[RequestID] = []
    ((name, _, _),) = coalescer.join(TWO)

    assert coalescer.leave(1, withdrawn.append) == TWO[1]
    assert withdrawn == []
    assert coalescer.leave(2, withdrawn.append) == TWO[2]
    assert withdrawn == [name]


def test_commands_that_do_not_fit_keep_waiting() -> None:
    """The oldest go first."""
    coalescer = silent()
    coalescer.waits.update(TWO)

    assert coalescer.pop(-1) == {}
    assert coalescer.pop(1) == {1: TWO[1]}
    assert coalescer.waits == {2: TWO[2]}
