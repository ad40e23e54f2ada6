"""
Coalescing: commands that clients send in one event loop iteration are proposed as one request.

That request is a PIPELINE command (READS if all are reads), in which each command is preceded by
its length.
"""

from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.front_end.requests.coalescing import CommandCoalescer, split_results
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX
from multipaxos.machines.state_machine import Command

TWO_COMMANDS: dict[int, Command] = {1: ("SET", "a", "1"), 2: ("INCR", "b")}


class CoalescerHarness:
    """A coalescer with a fake back end that records its requests. Callers are numbered from 1."""

    def __init__(self, *commands: Command) -> None:
        self.pending: dict[RequestID, tuple[Command, Any]] = {}
        self.withdrawn: list[RequestID] = []
        self.outcomes: list[tuple[dict[int, Command], Outcome]] = []
        self.clock = Clock()
        self.pending_max = 99
        requests: Any = SimpleNamespace(
            submit=lambda request_id, command, on_outcome, **_: self.pending.update(
                {request_id: (command, on_outcome)}
            ),
            is_ready=lambda **_: len(self.pending) < self.pending_max,
            withdraw=self.withdrawn.append,
            cancel_if_unsent=lambda *_, **_more: False,
            flush=lambda: None,
        )
        key_value_machine = Dictionary()
        self.coalescer = CommandCoalescer[int](
            requests,
            key_value_machine,
            self.clock,
            lambda *callers_and_outcome: self.outcomes.append(callers_and_outcome),
        )
        self.submit(*commands)

    def submit(self, *commands: Command) -> None:
        self.coalescer.add(dict(enumerate(commands, 1)))
        self.coalescer.flush()

    def requests(self) -> list[Command]:
        return [command for command, _ in self.pending.values()]

    def answer(self, outcome: Outcome) -> RequestID:
        request_id = next(iter(self.pending))
        _, on_outcome = self.pending.pop(request_id)
        on_outcome(outcome)
        self.clock.advance(0)
        return request_id


def coalesce(*commands: Command) -> list[Command]:
    return CoalescerHarness(*commands).requests()


def test_coalesced_clients_share_a_request_id_and_its_outcome() -> None:
    harness = CoalescerHarness(*TWO_COMMANDS.values())
    outcome = Chosen(link=5, result=(True, 8))  # Committed, with one result for each command.
    assert harness.requests() == [("PIPELINE", "3", "SET", "a", "1", "2", "INCR", "b")]

    request_id = harness.answer(outcome)
    harness.submit(*TWO_COMMANDS.values())

    assert harness.outcomes == [(TWO_COMMANDS, outcome)]
    assert [*harness.pending] == [RequestID(request_id.client, request_id.sequence + 1)]


def test_the_commands_of_a_rejected_request_are_retried_separately() -> None:
    harness = CoalescerHarness(*TWO_COMMANDS.values())

    harness.answer(Refused(reason="too costly"))

    assert (harness.requests(), harness.outcomes) == ([*TWO_COMMANDS.values()], [])


def test_each_client_gets_its_own_result() -> None:
    assert split_results(Chosen(link=5, result=(True, 8)), 2) == (True, 8)
    assert split_results(Chosen(link=5, result=("a",)), 1) == (("a",),)
    assert split_results(Chosen(link=5, result="too long"), 2) == ("too long", "too long")


def test_reads_and_writes_are_coalesced_separately() -> None:
    """A master can then answer the reads locally."""
    commands = coalesce(("GET", "a"), ("SET", "a", "1"), ("GET", "b"))

    assert commands == [("SET", "a", "1"), ("READS", "2", "GET", "a", "2", "GET", "b")]


def test_coalesced_requests_have_a_size_limit() -> None:
    writes = coalesce(
        ("SET", "a", "x" * PIPELINE_CHARACTERS_MAX), ("SET", "b", "1"), ("SET", "c", "2")
    )
    reads = coalesce(*[("GET", "a")] * (PIPELINE_COMMANDS_MAX + 1))

    assert list(map(len, writes)) == [3, 9]
    assert list(map(len, reads)) == [1 + 3 * PIPELINE_COMMANDS_MAX, 2]


def test_a_coalesced_request_is_withdrawn_when_all_callers_give_up() -> None:
    harness = CoalescerHarness(*TWO_COMMANDS.values())

    assert harness.coalescer.remove_caller(1) == TWO_COMMANDS[1]
    assert harness.withdrawn == []
    assert harness.coalescer.remove_caller(2) == TWO_COMMANDS[2]
    assert harness.withdrawn == [*harness.pending]


def test_a_caller_that_has_given_up_gets_no_outcome() -> None:
    """The caller may already be waiting for the outcome of its next command."""
    harness = CoalescerHarness(*TWO_COMMANDS.values())
    harness.coalescer.remove_caller(1)

    harness.answer(Chosen(link=5, result=(True, 8)))

    assert harness.outcomes == [({2: TWO_COMMANDS[2]}, Chosen(link=5, result=8))]


def test_commands_wait_while_the_back_end_is_not_ready() -> None:
    harness = CoalescerHarness()
    harness.pending_max = 1
    harness.submit(("LPOP", "a"), ("LPOP", "b"))
    assert harness.requests() == [("LPOP", "a")]

    harness.answer(Chosen(link=5, result=None))
    harness.coalescer.flush()

    assert harness.requests() == [("LPOP", "b")]
