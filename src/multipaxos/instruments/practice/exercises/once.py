"""Exercise: the student deduplicates retried requests, so that each is applied once."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import product

from typing_extensions import override

from multipaxos.chain.ledger import outcome_so_far
from multipaxos.chain.links import Link, RequestID, Session, Snapshot, Update, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.practice.exercise import (
    FALSY_VALUES,
    Case,
    Exercise,
    Run,
    runs_by_chance,
)
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.instruments.practice.words import in_words
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import Command, Result

SKELETON = '''\
"""
Applying once.

The rule (Schneider, State Machine Approach, 1990; Paxos Made Simple,
section 3): servers apply the same commands in the same order, and each
request once.

A client that gets no answer asks again, through another server. So a
request may be chosen twice, and what somebody else wrote in between must
not be undone. Each client numbers its requests 1, 2, 3 and so on, and makes
one at a time. A copy of an old request may still turn up long after newer
ones.
"""

from collections.abc import Callable, Mapping

from multipaxos.chain.links import RequestID, Session
from multipaxos.machines.state_machine import Result


def apply(
    request: RequestID,
    newest: Mapping[str, Session],
    do: Callable[[], Result],
) -> Result:
    """
    Apply a chosen request, unless that was done before, and return the
    result for its client.

    request.client and request.sequence say whose request it is, and its
    number.
    newest has, by client, the newest request that was applied: its
    sequence, and its result. All servers have the same. It is kept for you.
    do() applies the command, and returns the result.

    A duplicate gets the original result. If it is older than the newest,
    nobody waits for its result: return None.
    """
    raise NotImplementedError
'''


def _describe_outcome(apply_count: int, result: Result) -> str:
    applied = {0: "not applied", 1: "applied"}.get(apply_count, f"applied {apply_count} times")
    return f"{applied}, and the result is {in_words(result)}"


def _case(
    situation: str,
    sequence: int,
    newest: Mapping[str, int],
    hint: str,
    *,
    old_result: Result = "old",
    new_result: Result = "new",
) -> Case:
    """Return the case of Ann's request *sequence*; applied requests had the result *old_result*."""

    def ask(solution: Solution) -> str:
        apply_count = 0

        def do() -> Result:
            nonlocal apply_count
            apply_count += 1
            return new_result

        sessions = {
            client: Session(sequence=number, link=number + 20, result=old_result)
            for client, number in newest.items()
        }
        result = solution.ask("apply", RequestID("ann", sequence), sessions, do)
        return _describe_outcome(apply_count, result)

    last = newest.get("ann", 0)
    if sequence > last:
        answer = _describe_outcome(1, new_result)
    elif sequence == last:
        answer = _describe_outcome(0, old_result)
    else:
        answer = _describe_outcome(0, None)
    return Case(situation=situation, ask=ask, answer=answer, hint=hint)


def _variations() -> Iterator[Case]:
    for result in (None, *FALSY_VALUES):
        result_text = in_words(result)
        hint = f"{result_text} is a result like any other: only the numbers tell what was applied."
        premise = f"Request 1 of Ann was applied, with the result {result_text}."
        yield _case(f"{premise} It is chosen once more.", 1, {"ann": 1}, hint, old_result=result)
        yield _case(f"{premise} Her request 2 is chosen.", 2, {"ann": 1}, hint, old_result=result)
        yield _case(
            f"Ann's request 1 is chosen, and do() gives {result_text}.",
            1,
            {},
            hint,
            new_result=result,
        )
    for last, bobs_last in product((3, 9, 10, 5000), (1, 10, 9000)):
        # Vary the order of the clients, in case a solution relies on it.
        if bobs_last < last:
            newest = {"bob": bobs_last, "ann": last}
        else:
            newest = {"ann": last, "bob": bobs_last}
        for sequence in (1, last - 2, last - 1, last, last + 1):
            yield _case(
                f"Ann's requests up to {last} were applied, and Bob's up to {bobs_last}. Her "
                f"request {sequence} is chosen.",
                int(str(sequence)),  # Above 1024, an equal number is another object.
                newest,
                "Compare its number with that of Ann's newest request.",
            )


class Applying(BaseReplicatedValue):
    """Applies requests as once.py says."""

    solution: Solution

    @override
    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Propose every client request (*update*), skipping super()'s check for duplicates."""
        return False

    @override
    def learn_link(self, link: Link) -> None:
        if isinstance(link, Updates):
            for update in link.updates:
                # Cluster administration commands and reads do not change the state machine.
                if update.command[0] != MULTIPAXOS and not self.machine.is_read(update.command):
                    self._apply_solution_decision(update)
        super().learn_link(link)

    def _apply_solution_decision(self, update: Update) -> None:
        """Set the session of *update*'s client so that the chain does what the solution says."""
        sessions = dict(self.snapshot.sessions)
        client = update.request_id.client
        forgotten_before = self.snapshot.forgotten_before  # Older links' sessions may be evicted.
        is_new = outcome_so_far(update, sessions, forgotten_before) is None
        applied: list[Command] = []

        def do() -> Result:
            applied.append(update.command)
            _, command_result = self.machine.apply(self.snapshot.value, update.command)
            return command_result

        newest = _fill_sequence_gap(sessions, update.request_id, self.instance)
        result = self.solution.ask("apply", update.request_id, newest, do)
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


def _fill_sequence_gap(
    sessions: Mapping[str, Session], request: RequestID, link: int
) -> dict[str, Session]:
    """
    Return *sessions* without a gap before *request*, as the skeleton promises.

    Real clients skip numbers, for reads and for requests that they gave up.
    """
    session = sessions.get(request.client)
    previous_sequence = request.sequence - 1
    last_sequence = 0 if session is None else session.sequence
    if previous_sequence <= last_sequence:
        return dict(sessions)
    return {**sessions, request.client: Session(sequence=previous_sequence, link=link, result=None)}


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
            "A client that is not in newest has had nothing applied.",
        ),
        _case(
            "Request 1 of Ann was applied. Her request 2 is chosen.",
            2,
            {"ann": 1},
            "Another number is another request.",
        ),
        _case(
            "Request 1 of Ann was applied, and is chosen once more.",
            1,
            {"ann": 1},
            "Ann waits for an answer: she gets the original result.",
        ),
        _case(
            "Requests 1 and 2 of Ann were applied. A copy of request 1 is chosen.",
            1,
            {"ann": 2},
            "Ann numbers her requests, so whatever is below the newest was applied, too.",
        ),
        _case(
            "Request 5 of Bob was applied. Ann's request 1 is chosen.",
            1,
            {"bob": 5},
            "Each client numbers its own requests.",
        ),
    ),
    variations=_variations,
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
