"""Applying once."""

from collections.abc import Mapping
from dataclasses import replace

from typing_extensions import override

from multipaxos.chain.ledger import outcome_so_far
from multipaxos.chain.links import Link, RequestID, Session, Snapshot, Update, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.practice.exercise import Case, Exercise, Run, runs_by_chance
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import Command, Result

SKELETON = '''\
"""
Applying once.

The rule (Schneider, State Machine Approach, 1990; Paxos Made Simple, section 3): servers apply the
same commands in the same order, and each request once.

A client that gets no answer asks again, through another server. So a request may be chosen twice,
and what somebody else wrote in between must not be undone. Each client numbers its requests 1, 2, 3
and so on, and makes one at a time. A copy of an old request may still turn up long after newer
ones.
"""

from collections.abc import Callable, Mapping

from multipaxos.chain.links import RequestID, Session
from multipaxos.machines.state_machine import Result


def apply(
    request: RequestID, newest: Mapping[str, Session], do: Callable[[], Result]
) -> Result:
    """
    Apply a chosen request, unless that was done before, and return the result for its client.

    request.client and request.sequence say whose request it is, and its number.
    newest has, by client, the newest request that was applied: its sequence, and its result. All
    servers have the same. It is kept for you.
    do() applies the command, and returns the result.

    A duplicate gets the original result. If it is older than the newest, nobody waits for its
    result: return None.
    """
    raise NotImplementedError
'''


def _applied(solution: Solution, sequence: int, newest: Mapping[str, Session]) -> str:
    """Return what *solution* does with ann's request number *sequence*, in words."""
    times = 0

    def do() -> str:
        nonlocal times
        times += 1
        return "new"

    result = solution.ask(
        "apply", RequestID("ann", sequence), newest, do, gives=(str, int, type(None))
    )
    applied = {0: "not applied", 1: "applied"}.get(times, f"applied {times} times")
    return f"{applied}, and the result is {result}"


def _case(situation: str, sequence: int, newest: Mapping[str, int], answer: str, hint: str) -> Case:
    sessions = {
        client: Session(sequence=number, link=number, result="old")
        for client, number in newest.items()
    }
    return Case(
        situation=situation,
        ask=lambda solution: _applied(solution, sequence, sessions),
        answer=answer,
        hint=hint,
    )


class Applying(BaseReplicatedValue):
    """Applies requests as once.py says."""

    solution: Solution

    @override
    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Propose every request, skipping super()'s check for duplicates."""
        return False

    @override
    def learn_link(self, link: Link) -> None:
        if isinstance(link, Updates):
            for update in link.updates:
                # The founding link is not a client's request, and changes no state.
                if update.command[0] != MULTIPAXOS and not self.machine.is_read(update.command):
                    self._decide(update)
        super().learn_link(link)

    def _decide(self, update: Update) -> None:
        """Set the session of *update*'s client so that the chain does what the solution says."""
        sessions = dict(self.snapshot.sessions)
        client = update.request_id.client
        forgotten_before = self.snapshot.forgotten_before
        is_new = outcome_so_far(update, sessions, forgotten_before) is None
        applied: list[Command] = []

        def do() -> Result:
            applied.append(update.command)
            return self.machine.apply(self.snapshot.value, update.command)[1]

        result = self.solution.ask("apply", update.request_id, sessions, do, gives=object)
        if len(applied) > 1:
            raise SolutionError("apply calls do() more than once")
        if applied and not is_new:
            del sessions[client]
        elif not applied and is_new:
            sequence = update.request_id.sequence
            sessions[client] = Session(sequence=sequence, link=self.instance, result=result)
        else:
            return
        self.snapshot = replace(self.snapshot, sessions=sessions)


HINT = "Work out whether this request was applied before, and how you can tell."

EXERCISE = Exercise(
    title="Applying once",
    level=8,
    skeleton=SKELETON,
    functions=("apply",),
    cases=(
        _case(
            "Ann has never asked for anything. Her request 1 is chosen.",
            1,
            {},
            "applied, and the result is new",
            "A client that is not in newest has had nothing applied.",
        ),
        _case(
            "Request 1 of Ann was applied. Her request 2 is chosen.",
            2,
            {"ann": 1},
            "applied, and the result is new",
            "Another number is another request.",
        ),
        _case(
            "Request 1 of Ann was applied, and is chosen once more.",
            1,
            {"ann": 1},
            "not applied, and the result is old",
            "Ann waits for an answer: she gets the original result.",
        ),
        _case(
            "Requests 1 and 2 of Ann were applied. A copy of request 1 is chosen.",
            1,
            {"ann": 2},
            "not applied, and the result is None",
            "Ann numbers her requests, so whatever is below the newest was applied, too.",
        ),
        _case(
            "Request 5 of Bob was applied. Ann's request 1 is chosen.",
            1,
            {"bob": 5},
            "applied, and the result is new",
            "Each client numbers its own requests.",
        ),
    ),
    mixin=Applying,
    attacks=(
        Run(
            script="""
# Ann asks A for x, which is chosen; A dies before it answers.
propose A x as ann/1
deliver A->B Prepare, B->A Promise
deliver A->B Accept
crash A
drop *->* *
# Somebody else writes y.
propose C y
deliver all
# Ann asks again, at B, under the same number.
propose B x as ann/1
deliver all
""",
            hint=HINT,
        ),
        Run(
            script="""
# Ann writes x, and then y.
propose A x as ann/1
deliver all
propose A y as ann/2
deliver all
# A delayed copy of her first request arrives.
propose B x as ann/1
deliver all
""",
            hint=HINT,
        ),
        runs_by_chance(hint=HINT),
    ),
)
