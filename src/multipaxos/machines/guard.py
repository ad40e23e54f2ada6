"""
Wraps a user's state machine, so that its errors cannot stop the servers.

Every server applies every entry of the replicated log. A machine that raised an exception, or
returned something that cannot be saved or sent, would stop them all at the same entry, for ever.
But a pure function fails the same way on every server, so its failure can become an error result
that all agree on.
"""

from collections.abc import Callable, Collection
from functools import lru_cache
from itertools import filterfalse
from math import isfinite
from traceback import format_exception
from types import NoneType
from typing import Any, TypeVar

from typing_extensions import override

from multipaxos.machines.changed_keys import unshared_items
from multipaxos.machines.fresh_stack import with_enough_stack
from multipaxos.machines.json_values import is_same
from multipaxos.machines.maps import Map, type_name
from multipaxos.machines.state_machine import (
    RESULT_DEPTH_MAX,
    Change,
    Command,
    Failure,
    Result,
    State,
    StateMachine,
)

INTEGER_LIMIT = 2**63
"""The exclusive upper limit on integers in a state or result: they must fit in 64 signed bits."""
STATE_DEPTH_MAX = 64
"""The maximum nesting of tuples and Maps in a state."""
TRACEBACKS_REMEMBERED = 100
"""How many recent tracebacks are remembered, so that the same one is not reported twice."""
READ_CHANGES_STATE = "has reads=True, but changes the state"

T = TypeVar("T")

_ABSENT = object()
_STATE_TYPES = frozenset({NoneType, bool, int, float, str, tuple, Map})


class GuardedMachine(StateMachine):
    """
    Wraps a user's *machine*, and checks that it follows the rules for state machines.

    If the machine fails, the command gets an error result. But a failure that need not happen on
    every server, such as running out of memory, stops the server on which it happens.

    The wrapper does not ask the machine's methods whether a command is a read, or which keys it
    names. It looks both up in ``forms``, the machine's table of command syntax.

    If the machine sets ``is_keyed``, the wrapper checks that each command changes only the keys
    that it names, because only those keys are saved to disk.
    """

    def __init__(
        self, machine: StateMachine, report_error: Callable[[str], None] | None = None
    ) -> None:
        """
        Wrap *machine*. When it raises an exception, *report_error* is called with the traceback.

        An exception's text and traceback cannot be part of the command's result, because they may
        differ between servers, and all servers must get the same result.
        """
        self.machine = machine
        self._report_error = report_error and lru_cache(TRACEBACKS_REMEMBERED)(report_error)
        for name in ("kind", "forms", "is_keyed", "version", "examples"):
            setattr(self, name, getattr(machine, name))

    @override
    def initial(self) -> State:
        """Return the initial state; raise ValueError if it cannot be saved."""
        state = self.machine.initial()
        if not is_state(state):
            raise ValueError(f"the first state of {self.kind} cannot be saved")
        if self.is_keyed and not isinstance(state, Map):
            raise ValueError(f"{self.kind} is keyed, so its first state must be a Map")
        return state

    @override
    def upgraded(self, state: State) -> State:
        """Convert *state* to this version; ValueError if the result cannot be saved."""
        try:
            # The stack's depth differs between servers, so an overflow is retried on a fresh stack.
            upgraded = with_enough_stack(self.machine.upgraded, state)
            if not is_state(upgraded):
                raise ValueError(f"the upgraded state of {self.kind} cannot be saved")  # noqa: TRY301
        except (Exception, SystemExit) as error:
            self._report(error)
            raise
        return upgraded

    @override
    def of_version(self, version: int) -> StateMachine:
        """Return the given *version* of the machine, also wrapped in a GuardedMachine."""
        if version == self.version:
            return self
        return GuardedMachine(self.machine.of_version(version), self._report_error)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """
        Apply *command*; if the machine fails, change nothing and return an error result.

        *state* has passed the same checks, so it is immutable, and only the changes need checking.
        """
        try:
            returned: object = with_enough_stack(self.machine.apply, state, command)
        except MemoryError:
            raise
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever it may raise
            self._report(error)
            return state, Failure(f"ERR the state machine fails: {type(error).__name__}")
        if type(returned) is not tuple or len(returned) != 2:  # noqa: PLR2004 - a pair
            return state, Failure("ERR the state machine returns no pair of state and result")
        after = returned[0]
        result = _as_tuples(returned[1])
        if after is not state:
            old, new = _without_shared_entries(state, after)
            if not is_state(new):
                return state, self._unserializable_failure("state", new, is_state)
            if self.is_keyed and not changes_only(self.keys(command), old, new):
                return state, self._undeclared_key_failure(command, old, new)
            if self._report_error is not None and self.is_read(command) and not is_same(old, new):
                self._report_error(
                    f"the command {command[0]} of the state machine {self.kind} "
                    f"{READ_CHANGES_STATE}. "
                    "Such a change is usually lost: leave it out, or make the command a write"
                )
        if not is_result(result):
            return state, self._unserializable_failure("result", result, is_result)
        return after, result

    @override
    def refusal(self, command: Command) -> str | None:
        """Return what is wrong with *command*, according to the machine."""
        error_text = super().refusal(command)
        if error_text is not None:
            return error_text
        fallback_error: str | None = (
            "ERR the state machine fails to say what is wrong with the command"
        )
        return self._call_guarded(
            lambda: self.machine.refusal(command),
            is_valid=_is_text_or_none,
            fallback=fallback_error,
        )

    @override
    def bounded(self, command: Command, bytes_max: int) -> Command:
        """
        Ask the machine to add *bytes_max*, the limit on the size of values, to *command*.

        If the machine fails, return *command* unchanged.
        """
        return self._call_guarded(
            lambda: self.machine.bounded(command, bytes_max), is_valid=_is_command, fallback=command
        )

    @override
    def can_wait(self, state: State, command: Command) -> bool:
        """
        Ask the machine whether *command* may be delayed.

        Return False if the machine does not know the command, or raises an exception.
        """
        return self._call_guarded(
            lambda: command[0] in self.forms and bool(self.machine.can_wait(state, command)),
            is_valid=bool,
            fallback=False,
        )

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """
        Ask the machine what *command* has changed.

        If the machine fails to answer, report any difference as a change of the whole state.
        """
        changes = self._call_guarded(
            lambda: tuple(self.machine.changes(before, after, command)),
            is_valid=_are_changes,
            fallback=None,
        )
        return super().changes(before, after, command) if changes is None else changes

    @override
    def summary(self, state: State) -> str | None:
        """Ask the machine to describe *state*. If the machine fails, return its name (``kind``)."""
        kind: str | None = self.kind
        return self._call_guarded(
            lambda: self.machine.summary(state), is_valid=_is_text_or_none, fallback=kind
        )

    def _call_guarded(
        self, call: Callable[[], T], *, is_valid: Callable[[object], bool], fallback: T
    ) -> T:
        try:
            value = with_enough_stack(call)
            return value if is_valid(value) else fallback
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - a user's machine may raise anything
            self._report(error)
            return fallback

    def _unserializable_failure(
        self, role: str, value: object, is_valid: Callable[[object], bool]
    ) -> Failure:
        problem = f"returns a {role} that cannot be kept"
        culprit = value
        while isinstance(culprit, tuple | Map):
            items = culprit.values() if isinstance(culprit, Map) else culprit
            invalid_items = list(filterfalse(is_valid, items))
            if not invalid_items:
                break
            culprit = invalid_items[0]
        self._report(TypeError(f"apply {problem}, because of this {type(culprit).__name__} in it"))
        return Failure(f"ERR the state machine {problem}: its type is {type_name(value)}")

    def _undeclared_key_failure(self, command: Command, old: State, new: State) -> Failure:
        problem = "returns a state that is no Map"
        if isinstance(old, Map) and isinstance(new, Map):
            others = {*old, *new}.difference(self.keys(command))
            changed = (k for k in others if not is_same(old.get(k, _ABSENT), new.get(k, _ABSENT)))
            key = min(changed, default="")
            problem = f"changes the key {key!r:.100}, which the command does not name"
        self._report(ValueError(f"the machine is keyed, but {command[0]} {problem}"))
        return Failure("ERR the state machine changes what the command does not name")

    def _report(self, error: BaseException) -> None:
        if self._report_error is not None:
            self._report_error(f"the state machine {self.kind} fails:\n{format_traceback(error)}")


def key_watch_problem(machine: StateMachine) -> str | None:
    """Return why a watch of one key of *machine* would never get a change; None if it can."""
    if (
        isinstance(machine, GuardedMachine)
        and type(machine.machine).changes is StateMachine.changes
    ):
        return f"the state machine {machine.kind} has no method `changes`: watch it without a key"
    return None


def format_traceback(error: BaseException) -> str:
    """
    Return the traceback of *error* as text.

    Control characters are escaped, because the exception's message may quote a client's input.
    """
    text = "".join(format_exception(error)).rstrip()
    return "".join(
        character if character.isprintable() or character == "\n" else ascii(character)[1:-1]
        for character in text
    )


def _as_tuples(result: Any, *, depth: int = RESULT_DEPTH_MAX) -> Any:
    """Return *result* with its lists turned into tuples."""
    if type(result) is list or type(result) is tuple:
        return tuple(_as_tuples(item, depth=depth - 1) for item in result) if depth else result
    return result


def _is_text_or_none(value: object) -> bool:
    return value is None or (type(value) is str and is_encodable(value))


def _is_command(value: object) -> bool:
    return type(value) is tuple and bool(value) and all(type(argument) is str for argument in value)


def _are_changes(value: object) -> bool:
    return isinstance(value, tuple) and all(
        type(change) is tuple
        and len(change) == 2  # noqa: PLR2004 - a key and a value
        and _is_text_or_none(change[0])
        and is_state(change[1])
        for change in value
    )


def _without_shared_entries(before: State, after: State) -> tuple[State, State]:
    """Return two Maps without the entries that they share, or any other states as they are."""
    if type(before) is not Map or type(after) is not Map:
        return before, after
    items = unshared_items(before, after)
    if not _STATE_TYPES.issuperset(map(type, items)):
        return before, after
    strings = (item for item in items if type(item) is str)
    keys = {key for key in strings if before.get(key, _ABSENT) is not after.get(key, _ABSENT)}
    old, new = (Map({key: state[key] for key in keys if key in state}) for state in (before, after))
    # If the counts do not add up, a new key is not a string.
    has_all_keys = len(new) - len(old) == len(after) - len(before)
    return (old, new) if has_all_keys else (before, after)


def changes_only(keys: Collection[str], before: State, after: State) -> bool:
    """Return whether *after* is a Map that differs from *before* only at *keys*."""
    if after is before:
        return True
    if not isinstance(after, Map) or not isinstance(before, Map):
        return False
    named_keys = frozenset(keys)
    for key, item in after.items():
        if key not in named_keys and not is_same(before.get(key, _ABSENT), item):
            return False
    return all(key in named_keys or key in after for key in before)


# The checks below accept only the exact types. A subclass, such as a named tuple or an enumeration,
# would come back from a disk or another server as the plain type, and the servers' states would
# then differ.


def is_result(value: object, *, depth: int = RESULT_DEPTH_MAX) -> bool:
    """Return whether *value* is a Result that survives saving and sending unchanged."""
    if isinstance(value, Failure):
        return type(value.text) is str and is_encodable(value.text)
    if type(value) is tuple:
        return depth > 0 and all(is_result(item, depth=depth - 1) for item in value)
    return _is_scalar(value)


def is_state(value: object, *, depth: int = STATE_DEPTH_MAX) -> bool:
    """Return whether *value* is a State that survives saving and sending unchanged."""
    if type(value) is float:
        return isfinite(value)
    if type(value) is tuple:
        return depth > 0 and all(is_state(item, depth=depth - 1) for item in value)
    if isinstance(value, Map):
        return depth > 0 and all(
            type(key) is str and is_encodable(key) and is_state(item, depth=depth - 1)
            for key, item in value.items()
        )
    return _is_scalar(value)


def _is_scalar(value: object) -> bool:
    if value is None or type(value) is bool:
        return True
    if type(value) is int:
        return -INTEGER_LIMIT <= value < INTEGER_LIMIT
    return type(value) is str and is_encodable(value)


def is_encodable(text: str) -> bool:
    """Return whether *text* can be encoded as UTF-8, that is, has no lone surrogates."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
