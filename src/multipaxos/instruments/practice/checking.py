"""Check a solution: the cases first, then the attacks."""

from collections.abc import Sequence
from dataclasses import replace

from multipaxos.instruments import diagram
from multipaxos.instruments.practice.exercise import Case, Exercise, Orders
from multipaxos.instruments.practice.orders import play_orders
from multipaxos.instruments.practice.runs import Harm, play_run, settings_for
from multipaxos.instruments.practice.shelf import find_exercise
from multipaxos.instruments.practice.solution import Solution, SolutionError, UnwrittenError
from multipaxos.instruments.practice.untouched import Untouched
from multipaxos.instruments.practice.verdict import Outcome, Verdict
from multipaxos.instruments.practice.words import in_words
from multipaxos.instruments.practice.yours import read_solution
from multipaxos.trace import printable
from multipaxos.trace.file import format_line

LINES_MAX, HEAD_LINES = 80, 20
TRACE_LENGTH_MAX = 500_000


def check(name: str, *, width: int = 80, draws: bool = True) -> Verdict:
    """
    Check the solution of the exercise *name* in the current folder.

    If it *draws*, the run that goes wrong has a trace, and a diagram of *width* columns.

    Raises ExerciseError if there is no such exercise.
    """
    exercise = find_exercise(name)
    untouched = Untouched()
    try:
        solution = read_solution(name)
        untouched.check()
        verdict = _check(name, exercise, solution, width if draws else 0)
        solution.check_memory()
        untouched.check()
    except UnwrittenError as error:
        return Verdict(outcome=Outcome.UNWRITTEN, said=_sentence(error), cases=len(exercise.cases))
    except SolutionError as error:
        return Verdict(outcome=Outcome.FAILED, said=_sentence(error), cases=len(exercise.cases))
    return verdict


def _check(name: str, exercise: Exercise, solution: Solution, width: int) -> Verdict:
    answers = _answers(exercise, solution)
    wrong = [(case, answer) for case, answer in answers if answer != case.answer]
    try:
        harm, tried = _attack(name, exercise, solution)
    except SolutionError:
        if not wrong:
            raise
        harm, tried = None, []
    verdict = Verdict(
        outcome=Outcome.WRONG if wrong or harm else Outcome.RIGHT,
        said=_listed([_counted(len(answers), "case"), *tried]),
        passed=len(answers) - len(wrong),
        cases=len(answers),
    )
    if harm is not None:
        verdict = replace(
            verdict,
            said=harm.what,
            harm=harm.what,
            script=_script(name, harm),
            diagram=_drawn(harm, width) if width else "",
            trace=_traced(harm) if width else "",
            hint=harm.hint,
        )
    return _compared(verdict, *wrong[0]) if wrong else verdict


def _answers(exercise: Exercise, solution: Solution) -> Sequence[tuple[Case, object]]:
    """
    Return each case with the answer of *solution*.

    The first mistake counts: an error is raised only if no wrong answer came before it.
    """
    answers: list[tuple[Case, object]] = []
    for case in exercise.cases:
        try:
            answers.append((case, case.ask(solution)))
        except UnwrittenError:
            raise
        except SolutionError as error:
            if all(answer == known.answer for known, answer in answers):
                raise
            answers.append((case, error))
    return answers


def _compared(verdict: Verdict, case: Case, answer: object) -> Verdict:
    """Add the wrong *answer* to *case*, and the right one, to *verdict*."""
    right, yours = in_words(case.answer), in_words(answer)
    return replace(
        verdict,
        said=f"{case.situation} Right: {right}. This one: {yours}.",
        situation=case.situation,
        right=right,
        yours=yours,
        hint=case.hint,
    )


def _attack(name: str, exercise: Exercise, solution: Solution) -> tuple[Harm | None, Sequence[str]]:
    """Return the first harm that *solution* does, and what was tried, in words."""
    head = settings_for(name, exercise.settings)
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
    return None, [*tried, *[_counted(runs, "other run")] * (runs > 0)]


def _drawn(harm: Harm, width: int) -> str:
    """Return a diagram of *harm*. A long one loses its middle, since the end matters most."""
    drawn = str(diagram.text_diagram(harm.events, width=width))
    lines = drawn.splitlines()
    if len(lines) <= LINES_MAX:
        return drawn
    rest = f"... {len(lines) - LINES_MAX} lines ..."
    return "\n".join([*lines[:HEAD_LINES], rest, *lines[HEAD_LINES - LINES_MAX :]])


def _traced(harm: Harm) -> str:
    """Return the trace of *harm* in file format, or nothing if it is too long."""
    trace = "".join(f"{format_line(event)}\n" for event in harm.events)
    return trace if len(trace) <= TRACE_LENGTH_MAX else ""


def _script(name: str, harm: Harm) -> str:
    """Return *harm* as a script of the lab, which shows a run's end first."""
    if not harm.commands:
        return ""
    comment = [f"# What {name}.py does", f"# {printable(harm.what)}"]
    return "\n".join([*comment, "", *harm.commands, ""])


def _counted(number: int, what: str) -> str:
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def _listed(parts: Sequence[str]) -> str:
    *others, last = parts
    return f"{', '.join(others)} and {last}" if others else last


def _sentence(error: SolutionError) -> str:
    text = str(error)
    # A file's name stays as it is.
    return f"{text[:1].upper()}{text[1:]}." if text.startswith(("in ", "the ")) else f"{text}."
