"""Loads and calls a student's solution, and finds the lines behind a result or an error."""

import ast
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from errno import EFBIG
from math import isfinite
from types import FrameType, ModuleType
from typing import Any

from multipaxos.instruments.simulation.stage import BadCommandError
from multipaxos.trace import printable

MESSAGE_LENGTH_MAX = 200
STATEMENTS_SHOWN_MAX = 4
MODULE_NAME = "multipaxos_solution"


class SolutionError(BadCommandError):
    """A solution is invalid or has failed. *line* is the line at fault, if there is one."""

    def __init__(self, message: str, line: int | None = None) -> None:
        super().__init__(message)
        self.line = line


class UnwrittenError(SolutionError):
    """A function still raises NotImplementedError, as in the exercise's skeleton (starter code)."""


class OutOfTimeError(BaseException):
    """Interrupts a solution that does not terminate. ``except Exception`` does not catch it."""


def watchdog(filename: str) -> Callable[[int, FrameType | None], None]:
    """
    Return a handler for a periodic signal, which stops endless calls into *filename*.

    It raises OutOfTimeError when two signals in a row interrupt the same call.
    """
    previous_call: FrameType | None = None

    def tick(_signal: int, frame: FrameType | None) -> None:
        nonlocal previous_call
        call: FrameType | None = None
        while frame is not None:
            if frame.f_code.co_filename == filename:
                call = frame
            frame = frame.f_back
        if call is not None and call is previous_call:
            raise OutOfTimeError
        previous_call = call

    return tick


class Solution:
    """The *functions* of a file, to be called by name."""

    def __init__(self, filename: str, source: str, functions: Sequence[str]) -> None:
        """Run *source*, the text of the file called *filename*. Raises SolutionError."""
        self.filename = filename
        self.source = source
        # Dataclasses look their module up by its name.
        self._module = sys.modules[MODULE_NAME] = ModuleType(MODULE_NAME)
        with self._translate_errors("the file"):
            code = compile(source, filename, "exec", dont_inherit=True)
            exec(code, vars(self._module))  # noqa: S102 - a solution is there to be run
        self._functions = {name: getattr(self._module, name, None) for name in functions}
        for name, function in self._functions.items():
            if not callable(function):
                raise SolutionError(f"{filename} has no function {name}")
        self._initial_globals = self._snapshot_globals()

    def ask(
        self, function: str, *arguments: object, gives: type | tuple[type, ...] = object
    ) -> Any:
        """
        Call *function* with *arguments*, and return its result, which must be of type *gives*.

        Raises SolutionError if the function fails or returns another type, and UnwrittenError if
        it is not implemented yet.
        """
        with self._translate_errors(function):
            result = self._functions[function](*arguments)  # type: ignore[misc]
        if not isinstance(result, gives):
            allowed_types = gives if isinstance(gives, tuple) else (gives,)
            names = [kind.__name__.replace("NoneType", "None") for kind in allowed_types]
            expected = f"it returns {' or '.join(names)}"
            raise SolutionError(f"{function} returned {_short_repr(result)}; {expected}")
        return result

    def check_globals_unchanged(self) -> None:
        """Raise SolutionError if a global variable has changed: all servers would share it."""
        for name, value in self._snapshot_globals().items():
            if self._initial_globals.get(name) != value:
                raise SolutionError(
                    f"{self.filename} keeps something in the global variable {printable(name)}: "
                    "all servers would share it, and no crash would lose it. What a server "
                    "remembers belongs where the skeleton says"
                )

    def _snapshot_globals(self) -> dict[str, str]:
        """Return the file's global variables, excluding definitions and imports."""
        return {
            name: repr(value)
            for name, value in vars(self._module).items()
            if isinstance(value, int | float | str | tuple | list | set | dict | None)
            and not name.startswith("__")
        }

    @contextmanager
    def _translate_errors(self, subject: str) -> Iterator[None]:
        """Turn whatever goes wrong in *subject* into a SolutionError."""
        try:
            yield
        except SolutionError as error:
            error.line = error.line or self._error_line(error)
            raise
        except NotImplementedError as error:
            message, line = self._locate_error(error, f"{subject} is not written yet")
            raise UnwrittenError(message, line) from error
        except SyntaxError as error:
            location = f", in line {error.lineno}" if error.lineno else ""
            message = f"{self.filename} is not valid Python: {error.msg}{location}"
            raise SolutionError(message, error.lineno) from error
        except (Exception, SystemExit, OutOfTimeError) as error:
            message, line = self._locate_error(error, f"{subject} {_describe_error(error)}")
            raise SolutionError(message, line) from error

    def _locate_error(self, error: BaseException, text: str) -> tuple[str, int | None]:
        """Return *text* prefixed with the location of *error*, and the line number."""
        line = self._error_line(error)
        if line:
            text = f"in line {line} of {self.filename}, {text}"
        return text, line

    def _error_line(self, error: BaseException) -> int | None:
        """Return the innermost line of the file that *error* came through."""
        frames = traceback.walk_tb(error.__traceback__)
        lines = [line for frame, line in frames if frame.f_code.co_filename == self.filename]
        return lines[-1] if lines else None


def _describe_error(error: BaseException) -> str:
    match error:
        case SystemExit():
            return "ends the program"
        case OutOfTimeError():
            return "does not terminate"
        case RecursionError():
            return "recurses endlessly"
        case MemoryError():
            return "takes too much memory"
        case OSError(errno=errno) if errno == EFBIG:
            return "prints too much"
        case _:
            message = printable(str(error), length_max=MESSAGE_LENGTH_MAX)
            return f"raised {type(error).__name__}: {message}"


def is_duration(value: object) -> bool:
    """Return whether a solution's *value* is a number of seconds."""
    return isinstance(value, int | float) and isfinite(value) and value >= 0


def _short_repr(value: object) -> str:
    return printable(repr(value), length_max=MESSAGE_LENGTH_MAX)


def last_statements(solution: Solution, call: Callable[[], object]) -> dict[int, str]:
    """
    Return the last statements of *solution* that *call* executes: their text, by line number.

    They come from the last call into the solution, or from both calls if there are exactly two.
    """
    lines_by_call: list[list[int]] = []
    starts = _statement_starts(solution.source)

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if frame.f_code.co_filename != solution.filename:
            return None
        if event == "call" and frame.f_back and frame.f_back.f_code is Solution.ask.__code__:
            lines_by_call.append([])
        elif event == "line" and lines_by_call and frame.f_lineno in starts:
            lines_by_call[-1].append(starts[frame.f_lineno])
        return trace

    previous_tracer = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous_tracer)
    shown_calls = lines_by_call
    has_third_call = bool(lines_by_call[2:])
    if has_third_call:
        shown_calls = lines_by_call[-1:]
    executed = [line for lines in shown_calls for line in lines]
    newest = list(dict.fromkeys(reversed(executed)))[:STATEMENTS_SHOWN_MAX]
    source_lines = solution.source.split("\n")
    return {number: source_lines[number - 1] for number in sorted(newest)}


def _statement_starts(source: str) -> dict[int, int]:
    """Return, for each line, the first line of the innermost statement that it belongs to."""
    starts = {}
    for node in ast.walk(ast.parse(source)):  # Outer statements come first.
        if isinstance(node, ast.stmt):
            for line in range(node.lineno, (node.end_lineno or node.lineno) + 1):
                starts[line] = node.lineno
    return starts
