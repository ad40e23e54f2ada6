"""Check a solution: the cases first, then their variations, then the attacks."""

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
from multipaxos.instruments.practice.narration import story_of_script, story_of_votes
from multipaxos.instruments.practice.orders import play_orders
from multipaxos.instruments.practice.runs import Harm, play_run, replay
from multipaxos.instruments.practice.solution import (
    Solution,
    SolutionError,
    UnwrittenError,
    last_statements,
)
from multipaxos.instruments.practice.tampering import Untouched
from multipaxos.instruments.practice.words import in_words
from multipaxos.instruments.practice.yours import read_solution
from multipaxos.text_file import TextFileError, read_text
from multipaxos.trace import printable
from multipaxos.trace.file import format_line
from multipaxos.trace.words.values import counted, phrase

TRACE_LENGTH_MAX = 500_000
OUTPUT_LENGTH_MAX = 2**20
CODE_LENGTH_MAX = 200


class Output(StringIO):
    """Collects what a solution prints, up to a limit."""

    @override
    def write(self, text: str, /) -> int:
        if self.tell() + len(text) > OUTPUT_LENGTH_MAX:
            raise OSError(EFBIG, "too much output")
        return super().write(text)


class _Discarded(TextIOBase):
    @override
    def write(self, text: str, /) -> int:
        return len(text)


@dataclass(frozen=True, slots=True)
class _Answer:
    """The answer to *case*: *value* may be a SolutionError, and *printed* is the output."""

    case: Case
    value: object
    printed: str

    @property
    def is_right(self) -> bool:
        return not isinstance(self.value, SolutionError) and self.case.is_right(self.value)


def check(name: str, *, traces: bool = True) -> Assessment:
    """
    Check the solution of the exercise *name* in the current folder.

    If *traces* is true, the run that goes wrong has a trace. Standard output gets what the solution
    printed in the first case that it failed, or else in all cases.

    Raises ExerciseError if there is no such exercise.
    """
    exercise = find_exercise(name)
    untouched = Untouched()
    try:
        solution = read_solution(name)
        untouched.check()
        assessment = _check(name, exercise, solution, traces=traces)
        solution.check_memory()
        untouched.check()
    except SolutionError as error:
        return _failed(name, exercise, error)
    return assessment


def _check(name: str, exercise: Exercise, solution: Solution, *, traces: bool) -> Assessment:
    answers = _answers(exercise.cases, solution)
    variations = list(exercise.variations())
    wrong = _first_wrong(answers) or _first_wrong(_ask(case, solution) for case in variations)
    sys.stdout.write("".join(each.printed for each in ([wrong] if wrong else answers)))
    if wrong and isinstance(wrong.value, SolutionError):
        return replace(_failed(name, exercise, wrong.value), situation=wrong.case.situation)
    try:
        with redirect_stdout(_Discarded()):
            harm, tried = _attack(name, exercise, solution)
    except SolutionError:
        if not wrong:
            raise
        harm, tried = None, []
    assessment = Assessment(
        outcome=Outcome.WRONG if wrong or harm else Outcome.RIGHT,
        said=phrase([counted(len(answers) + len(variations), "case"), *tried]),
        passed=sum(answer.is_right for answer in answers),
        cases=len(answers),
    )
    if harm is not None:
        is_of_votes = exercise.mixin is None
        story = story_of_votes(harm.events) if is_of_votes else story_of_script(harm.commands)
        assessment = replace(
            assessment,
            said=harm.what,
            harm=harm.what,
            story="\n".join(story),
            script=_script(name, harm),
            trace=_traced(harm) if traces else "",
            hint=harm.hint,
        )
        if not wrong:
            with redirect_stdout(_Discarded()):
                lines = last_statements(solution, lambda: replay(harm))
            return replace(assessment, code=_numbered(lines))
    return _compared(assessment, wrong, solution) if wrong else assessment


def _ask(case: Case, solution: Solution) -> _Answer:
    with redirect_stdout(Output()) as printed:
        try:
            value = case.ask(solution)
        except UnwrittenError:
            raise
        except SolutionError as error:
            value = error
    return _Answer(case, value, printed.getvalue())


def _answers(cases: Sequence[Case], solution: Solution) -> Sequence[_Answer]:
    """Return the answers of *solution*; they end early if its first mistake is an error."""
    answers: list[_Answer] = []
    for case in cases:
        answers.append(answer := _ask(case, solution))
        if isinstance(answer.value, SolutionError) and _first_wrong(answers) is answer:
            break
    return answers


def _first_wrong(answers: Iterable[_Answer]) -> _Answer | None:
    return next((answer for answer in answers if not answer.is_right), None)


def _compared(assessment: Assessment, wrong: _Answer, solution: Solution) -> Assessment:
    """Add the *wrong* answer, the lines that gave it, and the right answer to *assessment*."""
    case = wrong.case
    right, yours = in_words(case.answer), in_words(wrong.value)
    if right == yours:
        right, yours = in_words(repr(case.answer)), in_words(repr(wrong.value))
    return replace(
        assessment,
        said=f"{case.situation} Right: {right}. This one: {yours}.",
        situation=case.situation,
        right=right,
        yours=yours,
        code=_numbered(last_statements(solution, lambda: _ask(case, solution))),
        hint=case.hint,
    )


def _failed(name: str, exercise: Exercise, error: SolutionError) -> Assessment:
    """Return the verdict on a solution that ran into *error*."""
    lines: dict[int, str] = {}
    if error.line is not None:
        with suppress(OSError, TextFileError, IndexError):
            lines[error.line] = read_text(Path(f"{name}.py")).split("\n")[error.line - 1]
    return Assessment(
        outcome=Outcome.UNWRITTEN if isinstance(error, UnwrittenError) else Outcome.FAILED,
        said=_sentence(error),
        cases=len(exercise.cases),
        code=_numbered(lines),
    )


def _numbered(lines: Mapping[int, str]) -> str:
    return "\n".join(f"{number}: {text[:CODE_LENGTH_MAX]}" for number, text in lines.items())


def _attack(name: str, exercise: Exercise, solution: Solution) -> tuple[Harm | None, Sequence[str]]:
    """Return the first harm that *solution* does, and what was tried, in words."""
    head = ["without shortcuts", *exercise.settings, f"with {__package__}.yours:{name}"]
    tried: list[str] = []
    runs = 0
    for attack in exercise.attacks:
        if isinstance(attack, Orders):
            harm, events = play_orders(head, attack, exercise, solution)
            tried.append(f"every order of {events} events among {attack.servers} servers")
        else:
            harm = play_run(head, attack)
            runs += attack.seeds
        if harm is not None:
            return harm, tried
    return None, [*tried, *[counted(runs, "other run")] * (runs > 0)]


def _traced(harm: Harm) -> str:
    """Return the trace of *harm* in file format, or nothing if it is too long."""
    trace = "".join(f"{format_line(event)}\n" for event in harm.events)
    return trace if len(trace) <= TRACE_LENGTH_MAX else ""


def _script(name: str, harm: Harm) -> str:
    """Return *harm* as a script of the lab, which shows a run's end first."""
    if not harm.commands:
        return ""
    comment = [f"# What {name}.py does", f"# Here {printable(harm.what)}."]
    return "\n".join([*comment, "", *harm.commands, ""])


def _sentence(error: SolutionError) -> str:
    text = str(error)
    # A file's name stays as it is.
    return f"{capitalized(text)}." if text.startswith(("in ", "the ")) else f"{text}."
