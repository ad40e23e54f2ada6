"""
Check a student's solution to an exercise.

The hand-written test cases run first, and then their generated variations. Last come the attacks:
fault scripts (``Run``), and searches of all interleavings (``Orders``).
"""

import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, replace
from errno import EFBIG
from io import StringIO, TextIOBase
from pathlib import Path

from typing_extensions import override

from multipaxos.errors import capitalized
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.catalogue import find_exercise
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders
from multipaxos.instruments.practice.interleavings import explore_interleavings
from multipaxos.instruments.practice.narration import narrate_script, narrate_votes
from multipaxos.instruments.practice.scripted_attacks import FailingRun, replay, run_scripted_attack
from multipaxos.instruments.practice.solution import (
    Solution,
    SolutionError,
    UnwrittenError,
    last_statements,
)
from multipaxos.instruments.practice.tampering import TamperDetector
from multipaxos.instruments.practice.words import in_words
from multipaxos.instruments.practice.yours import read_solution
from multipaxos.text_file import TextFileError, read_text
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import join_with_and, pluralize
from multipaxos.trace.file import format_line

TRACE_LENGTH_MAX = 500_000
OUTPUT_LENGTH_MAX = 2**20
CODE_LENGTH_MAX = 200


class BoundedOutput(StringIO):
    """Collects what a solution prints, up to a limit."""

    @override
    def write(self, text: str, /) -> int:
        if self.tell() + len(text) > OUTPUT_LENGTH_MAX:
            raise OSError(EFBIG, "too much output")
        return super().write(text)


class _NullOutput(TextIOBase):
    @override
    def write(self, text: str, /) -> int:
        return len(text)


@dataclass(frozen=True, slots=True)
class _CaseResult:
    """What a solution returned or raised (*value*) and printed (*output*) in a test *case*."""

    case: Case
    value: object
    output: str

    @property
    def is_right(self) -> bool:
        return not isinstance(self.value, SolutionError) and self.case.is_right(self.value)


def check_solution(name: str, *, with_trace: bool = True) -> Assessment:
    """
    Check the solution of the exercise *name* in the current folder.

    If *with_trace* is true, include the trace of a failing run. Standard output gets what the
    solution printed in the first case that it failed, or else in all cases.

    Raises ExerciseError if there is no such exercise.
    """
    exercise = find_exercise(name)
    tamper_detector = TamperDetector()
    try:
        solution = read_solution(name)
        tamper_detector.check()
        assessment = _assess(name, exercise, solution, with_trace=with_trace)
        solution.check_globals_unchanged()
        tamper_detector.check()
    except SolutionError as error:
        return _error_assessment(name, exercise, error)
    return assessment


def _assess(name: str, exercise: Exercise, solution: Solution, *, with_trace: bool) -> Assessment:
    answers = _run_cases(exercise.cases, solution)
    variations = list(exercise.variations())
    wrong = _first_wrong(answers) or _first_wrong(_run_case(case, solution) for case in variations)
    shown_results = [wrong] if wrong else answers
    sys.stdout.write("".join(result.output for result in shown_results))
    if wrong and isinstance(wrong.value, SolutionError):
        assessment = _error_assessment(name, exercise, wrong.value)
        return replace(assessment, situation=wrong.case.situation)
    try:
        with redirect_stdout(_NullOutput()):
            failing_run, attack_summaries = _run_attacks(name, exercise, solution)
    except SolutionError:
        if not wrong:
            raise
        failing_run = None
        attack_summaries = []
    outcome = Outcome.RIGHT
    if wrong or failing_run:
        outcome = Outcome.WRONG
    summary = join_with_and([pluralize(len(answers) + len(variations), "case"), *attack_summaries])
    assessment = Assessment(
        outcome=outcome,
        said=summary,
        passed=sum(answer.is_right for answer in answers),
        cases=len(answers),
    )
    if failing_run is not None:
        is_single_decree = exercise.mixin is None  # Other solutions extend a multi-Paxos server.
        if is_single_decree:
            story = narrate_votes(failing_run.events)
        else:
            story = narrate_script(failing_run.commands)
        script = _format_script(name, failing_run)
        trace = _format_trace(failing_run) if with_trace else ""
        assessment = replace(
            assessment,
            said=failing_run.description,
            harm=failing_run.description,
            story="\n".join(story),
            script=script,
            trace=trace,
            hint=failing_run.hint,
        )
        if not wrong:
            with redirect_stdout(_NullOutput()):
                lines = last_statements(solution, lambda: replay(failing_run))
            return replace(assessment, code=_format_numbered_lines(lines))
    return _add_wrong_answer(assessment, wrong, solution) if wrong else assessment


def _run_case(case: Case, solution: Solution) -> _CaseResult:
    with redirect_stdout(BoundedOutput()) as output:
        try:
            value = case.ask(solution)
        except UnwrittenError:  # The solution still raises NotImplementedError.
            raise
        except SolutionError as error:
            value = error
    return _CaseResult(case, value, output.getvalue())


def _run_cases(cases: Sequence[Case], solution: Solution) -> Sequence[_CaseResult]:
    """Return the answers of *solution*; they end early if its first mistake is an error."""
    answers: list[_CaseResult] = []
    for case in cases:
        answer = _run_case(case, solution)
        answers.append(answer)
        if isinstance(answer.value, SolutionError) and _first_wrong(answers) is answer:
            break
    return answers


def _first_wrong(answers: Iterable[_CaseResult]) -> _CaseResult | None:
    return next((answer for answer in answers if not answer.is_right), None)


def _add_wrong_answer(assessment: Assessment, wrong: _CaseResult, solution: Solution) -> Assessment:
    """Add the *wrong* answer, the lines that gave it, and the right answer to *assessment*."""
    case = wrong.case
    expected = in_words(case.answer)
    actual = in_words(wrong.value)
    if expected == actual:
        expected = in_words(repr(case.answer))
        actual = in_words(repr(wrong.value))
    return replace(
        assessment,
        said=f"{case.situation} Right: {expected}. This one: {actual}.",
        situation=case.situation,
        right=expected,
        yours=actual,
        code=_format_numbered_lines(last_statements(solution, lambda: _run_case(case, solution))),
        hint=case.hint,
    )


def _error_assessment(name: str, exercise: Exercise, error: SolutionError) -> Assessment:
    lines: dict[int, str] = {}
    if error.line is not None:
        with suppress(OSError, TextFileError, IndexError):
            source_lines = read_text(Path(f"{name}.py")).split("\n")
            lines[error.line] = source_lines[error.line - 1]
    outcome = Outcome.UNWRITTEN if isinstance(error, UnwrittenError) else Outcome.FAILED
    return Assessment(
        outcome=outcome,
        said=_error_sentence(error),
        cases=len(exercise.cases),
        code=_format_numbered_lines(lines),
    )


def _format_numbered_lines(lines: Mapping[int, str]) -> str:
    return "\n".join(f"{number}: {text[:CODE_LENGTH_MAX]}" for number, text in lines.items())


def _run_attacks(
    name: str, exercise: Exercise, solution: Solution
) -> tuple[FailingRun | None, Sequence[str]]:
    """Return the first failing run, if any, and descriptions of the attacks that were tried."""
    # Turn off the protocol's optimizations, and load the solution through the module "yours".
    setup_lines = ["without shortcuts", *exercise.settings, f"with {__package__}.yours:{name}"]
    attack_summaries: list[str] = []
    runs = 0
    for attack in exercise.attacks:
        if isinstance(attack, Orders):
            failing_run, events = explore_interleavings(setup_lines, attack, exercise, solution)
            attack_summaries.append(
                f"every order of {events} events among {attack.servers} servers"
            )
        else:
            failing_run = run_scripted_attack(setup_lines, attack)
            runs += attack.seeds
        if failing_run is not None:
            return failing_run, attack_summaries
    if runs > 0:
        attack_summaries.append(pluralize(runs, "other run"))
    return None, attack_summaries


def _format_trace(failing_run: FailingRun) -> str:
    """Return the trace of *failing_run* in file format, or nothing if it is too long."""
    trace = "".join(f"{format_line(event)}\n" for event in failing_run.events)
    return trace if len(trace) <= TRACE_LENGTH_MAX else ""


def _format_script(name: str, failing_run: FailingRun) -> str:
    """Return *failing_run* as a script for the web UI, which shows a run's end first."""
    if not failing_run.commands:
        return ""
    comment = [f"# What {name}.py does", f"# Here {printable(failing_run.description)}."]
    return "\n".join([*comment, "", *failing_run.commands, ""])


def _error_sentence(error: SolutionError) -> str:
    text = str(error)
    # Other messages begin with a file name, which must not be capitalized.
    return f"{capitalized(text)}." if text.startswith(("in ", "the ")) else f"{text}."
