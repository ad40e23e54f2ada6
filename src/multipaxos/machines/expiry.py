"""
Expiring keys: Redis's time-to-live commands, measured in the chain's time.

An expiring value is stored together with its expiry time. The string commands are unaware of this:
they see only the value, or nothing once it has expired.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from immutables import Map

from multipaxos.machines.fingerprints import fingerprint
from multipaxos.machines.sizes import REPLY_CHARACTERS_MAX, TOO_LONG
from multipaxos.machines.state_machine import EXPIRED, Command, CommandForm, Failure, Result
from multipaxos.machines.strings import COMMANDS, INTEGER_MAX, NO_INTEGER, SYNTAX, integer
from multipaxos.machines.usage import form_of

Entry: TypeAlias = str | tuple[str, int] | tuple[str, int, int | str] | None
"""
A stored string, or a string with its expiry time in microseconds of the chain.

A third item is the same time as a client gave it, in Unix milliseconds. If the time is
:data:`TIED`, the third item is the *anchor*: the key that this one expires with.
"""
Entries: TypeAlias = Map[str, Any]
"""The :data:`Entry` of each key."""
_Applied: TypeAlias = tuple[Entries, Result]

NO_KEY, NO_END = -2, -1
"""The time to live reported for a missing key, and for one without an expiry."""
MILLISECOND = 1000
SECOND = 1000 * MILLISECOND
UNITS = {"EX": SECOND, "PX": MILLISECOND}
"""The options that give a duration."""
MOMENTS = {"EXAT": SECOND, "PXAT": MILLISECOND}
"""The options that give an absolute time."""
TIME_MAX = INTEGER_MAX // 4
"""The maximum time to live, about 73,000 years."""
TIED = INTEGER_MAX
"""The expiry time of a tied key. It has none of its own: servers remove it after its anchor."""

NO_TIME_OF_DAY = "ERR the time of day is missing, which only a server that is asked can add"

FINGERPRINTED_CHARACTERS_MAX = 128 * 2**20
"""The limit on the values of one FINGERPRINT. A server does nothing else while it digests them."""
TOO_MUCH_TO_WATCH = Failure(
    f"REFUSED these keys hold more than {FINGERPRINTED_CHARACTERS_MAX} characters: watch fewer"
)

KEEPING = frozenset({"INCR", "INCRBY", "INCRBYFLOAT", "DECR", "DECRBY", "APPEND", "SETRANGE"})
"""Commands that keep a key's expiry. Any other write clears it."""
TRYING = frozenset({"SETNX", "MSETNX", "CAS"})
"""Commands that change nothing if they return 0 or False."""


class ExpiryCommand(NamedTuple):
    """A command's syntax, and its implementation in terms of time, entries and arguments."""

    form: CommandForm
    apply: Callable[[int, Entries, Command], _Applied]


def text_at(time: int, entry: Entry) -> str | None:
    """Return the value of *entry* at *time*; None if it has expired."""
    if isinstance(entry, tuple):
        return entry[0] if time < entry[1] else None
    return entry


def end_of(entry: Entry) -> int | None:
    """Return the expiry time of *entry*; None if it has none."""
    return entry[1] if isinstance(entry, tuple) else None


def anchor_of(entry: Entry) -> str | None:
    """Return the key that *entry* is tied to, if any."""
    return entry[-1] if isinstance(entry, tuple) and isinstance(entry[-1], str) else None


def due(entries: Entries, entry: Entry) -> int | str:
    """Return the expiry time of *entry*; for a tied one, its anchor, or 0 once that is gone."""
    anchor = anchor_of(entry)
    if anchor is None:
        return end_of(entry) or TIED
    return anchor if anchor in entries else 0


def _ending(text: str, end: int | None) -> Entry:
    return text if end is None else (text, end)


# ------------------------------------------------------------------- commands that know of no ends


def apply_to_texts(time: int, entries: Entries, command: Command) -> _Applied:
    """Apply a string *command*, taking the expiry of its keys into account."""
    name, *words = command
    arguments = tuple(words)
    form, apply = COMMANDS[name]
    timed = {key: at for key in form.keys(command) if type(at := entries.get(key)) is tuple}
    if not timed:
        after, result = apply(entries, arguments)
        return after, _without_gone(time, entries, name, result)
    texts = entries.mutate()
    for key, (text, end, *_) in timed.items():
        if time < end:
            texts[key] = text
        else:
            del texts[key]
    after, result = apply(texts.finish(), arguments)
    if form.reads or isinstance(result, Failure) or (name in TRYING and not result):
        return entries, result
    for key, entry in timed.items():
        if time < entry[1] and name in KEEPING:
            after = _with_expiry_of(entry, after, key)
        elif time < entry[1] and name == "RENAME" and key == arguments[0]:
            after = _with_expiry_of(entry, after, arguments[1])
    return after, result


def _with_expiry_of(entry: Entry, entries: Entries, key: str) -> Entries:
    return entries.set(key, (entries[key], *entry[1:])) if isinstance(entry, tuple) else entries


def _without_gone(time: int, entries: Entries, name: str, result: Any) -> Result:
    """Return the *result* of a command that lists keys, without the expired ones."""
    match name:
        case "KEYS":
            return tuple(key for key in result if text_at(time, entries[key]) is not None)
        case "SCAN":
            cursor, keys = result
            return cursor, _without_gone(time, entries, "KEYS", keys)
        case "RANDOMKEY" if result is not None:
            return None if text_at(time, entries[result]) is None else result
        case _:
            told: Result = result
            return told


# ------------------------------------------------------------------------------ commands about ends


def _set(time: int, entries: Entries, arguments: Command) -> _Applied:
    key, value, *words = arguments
    options = _options_in(words) or {}
    before = entries.get(key)
    old = text_at(time, before)
    if ("NX" in options and old is not None) or ("XX" in options and old is None):
        return entries, old if "GET" in options else False
    after = entries.set(key, _ending(value, _end_in(time, options)))
    if "KEEPTTL" in options and old is not None:
        after = _with_expiry_of(before, after, key)
    return after, old if "GET" in options else True


def _set_for(unit: int, time: int, entries: Entries, arguments: Command) -> _Applied:
    key, amount, value = arguments
    return entries.set(key, (value, time + int(amount) * unit)), True


def _get_and_end(time: int, entries: Entries, arguments: Command) -> _Applied:
    key, *words = arguments
    options = _options_in(words) or {}
    text = text_at(time, entries.get(key))
    if text is None or not options:
        return entries, text
    return entries.set(key, _ending(text, _end_in(time, options))), text


def _expire(unit: int, time: int, entries: Entries, arguments: Command) -> _Applied:
    key, amount, *conditions = arguments
    before = entries.get(key)
    text, old, new = text_at(time, before), end_of(before), time + int(amount) * unit
    wanted = {condition.upper() for condition in conditions}
    if (
        text is None
        or ("NX" in wanted and old is not None)
        or ("XX" in wanted and old is None)
        or ("GT" in wanted and (old is None or new <= old))
        or ("LT" in wanted and old is not None and new >= old)
    ):
        return entries, 0
    return entries.delete(key) if new <= time else entries.set(key, (text, new)), 1


def _persist(time: int, entries: Entries, arguments: Command) -> _Applied:
    (key,) = arguments
    before = entries.get(key)
    text = text_at(time, before)
    if text is None or end_of(before) is None:
        return entries, 0
    return entries.set(key, text), 1


def _left(unit: int, time: int, entries: Entries, arguments: Command) -> _Applied:
    """Return the key's time to live in these units, added to the given time if there is one."""
    key, *now = arguments
    before = entries.get(key)
    end = end_of(before)
    if text_at(time, before) is None:
        return entries, NO_KEY
    if end is None or end == TIED:
        return entries, NO_END
    match now, before:
        case [_], (_, _, int(moment)):
            microseconds = moment * MILLISECOND
        case _:
            microseconds = (int(now[0]) * MILLISECOND if now else 0) + end - time
    # Round to the nearest, as Redis does.
    return entries, (microseconds + unit // 2) // unit


def _fingerprints(time: int, entries: Entries, arguments: Command) -> _Applied:
    found = [None if text_at(time, one) is None else one for one in map(entries.get, arguments)]
    if sum(len(text_at(time, entry) or "") for entry in found) > FINGERPRINTED_CHARACTERS_MAX:
        return entries, TOO_MUCH_TO_WATCH
    return entries, tuple(None if entry is None else fingerprint(entry) for entry in found)


def with_values(time: int, entries: Entries, keys: Iterable[str]) -> Result:
    """Return each of *keys* that exists at *time*, followed by its value."""
    found = ((key, text_at(time, entries[key])) for key in keys)
    texts = tuple(part for key, text in found if text is not None for part in (key, text))
    return texts if sum(map(len, texts)) <= REPLY_CHARACTERS_MAX else TOO_LONG


def _get_prefix(time: int, entries: Entries, arguments: Command) -> _Applied:
    keys = sorted(key for key in entries if key.startswith(arguments[0]))
    return entries, with_values(time, entries, keys)


def _remove(time: int, entries: Entries, arguments: Command) -> _Applied:
    ends = {key: due(entries, entries.get(key)) for key in arguments}
    gone = [key for key, end in ends.items() if isinstance(end, int) and end <= time]
    for key in gone:
        entries = entries.delete(key)
    return entries, len(gone)


def _row(
    apply: Callable[[int, Entries, Command], _Applied],
    usage: str,
    returns: str,
    does: str,
    *,
    reads: bool = False,
) -> ExpiryCommand:
    form = form_of(usage, returns=returns, does=does, reads=reads)
    # All of these reads report a time to live.
    return ExpiryCommand(replace(form, tells_time=reads), apply)


_WHEN = "EX seconds | PX milliseconds | EXAT time | PXAT time"
_IF = "[NX | XX] [GT | LT]"
_ROWS = (
    _row(
        _set,
        f"SET key value [NX | XX] [GET] [{_WHEN} | KEEPTTL]",
        "OK, or nil if not done; with `GET`, the old value",
        "sets the value; with `NX` only a new key, with `XX` only an existing one",
    ),
    _row(partial(_set_for, SECOND), "SETEX key seconds value", "OK", "sets an expiring value"),
    _row(
        partial(_set_for, MILLISECOND),
        "PSETEX key milliseconds value",
        "OK",
        "sets an expiring value",
    ),
    _row(
        _get_and_end,
        f"GETEX key [{_WHEN} | PERSIST]",
        "the value, or nil",
        "reads, and sets the expiry",
    ),
    _row(
        partial(_expire, SECOND),
        f"EXPIRE key seconds {_IF}",
        "1, or 0 if not done",
        "sets the expiry; with `GT` only to a later one, with `LT` only to an earlier one",
    ),
    _row(
        partial(_expire, MILLISECOND),
        f"PEXPIRE key milliseconds {_IF}",
        "1, or 0 if not done",
        "the same",
    ),
    _row(
        partial(_expire, SECOND),
        f"EXPIREAT key time {_IF}",
        "1, or 0 if not done",
        "the same, with a Unix time in seconds",
    ),
    _row(
        partial(_expire, MILLISECOND),
        f"PEXPIREAT key time {_IF}",
        "1, or 0 if not done",
        "the same, in milliseconds",
    ),
    _row(_persist, "PERSIST key", "1, or 0 if not done", "removes the expiry"),
    _row(
        partial(_left, SECOND),
        "TTL key",
        "seconds; -1 without an expiry, -2 without the key",
        "returns the time to live",
        reads=True,
    ),
    _row(
        partial(_left, MILLISECOND),
        "PTTL key",
        "milliseconds, or as `TTL`",
        "returns the time to live",
        reads=True,
    ),
    _row(
        partial(_left, SECOND),
        "EXPIRETIME key [now]",
        "seconds, or as `TTL`",
        "returns the absolute expiry time",
        reads=True,
    ),
    _row(
        partial(_left, MILLISECOND),
        "PEXPIRETIME key [now]",
        "milliseconds, or as `TTL`",
        "returns the absolute expiry time",
        reads=True,
    ),
    _row(
        _remove,
        f"{EXPIRED} key [key ...]",
        "how many there were",
        "deletes expired keys; servers issue it themselves",
    ),
)

EXPIRY_COMMANDS: Mapping[str, ExpiryCommand] = {row.form.usage.split()[0]: row for row in _ROWS}
"""The commands by name."""

FINGERPRINT = ExpiryCommand(
    form_of(
        "FINGERPRINT key [key ...]",
        returns="texts and nils",
        does="returns a digest of each key's value and expiry",
        reads=True,
    ),
    _fingerprints,
)

GETPREFIX = ExpiryCommand(
    form_of(
        "GETPREFIX prefix",
        returns="sorted keys, each followed by its value",
        does="reads all keys that begin with *prefix*, in one step",
        reads=True,
    ),
    _get_prefix,
)

# ---------------------------------------------------------------------------------------- arguments


def expiry_fault(command: Command) -> str | None:  # noqa: PLR0911 - a case for each form
    """Return what is wrong with the options and numbers of the expiry *command*."""
    name = command[0].lower()
    unit = MILLISECOND if name.startswith("p") else SECOND
    match command:
        case ("SET", _, _, *words) | ("GETEX", _, *words):
            options = _options_in(words)
            known = _SET_FLAGS if name == "set" else _GETEX_FLAGS
            if options is None or not options.keys() <= known | UNITS.keys() | MOMENTS.keys():
                return SYNTAX
            for option, number in options.items():
                if number:
                    return _span_fault(name, number, UNITS.get(option))
            return None
        case ("SETEX" | "PSETEX", _, amount, _):
            return _span_fault(name, amount, unit)
        case ("LOCK", *_, amount):
            return _span_fault(name, amount, MILLISECOND)
        case ("EXPIRE" | "PEXPIRE", _, amount, *conditions):
            return _span_fault(name, amount, unit, least=-TIME_MAX) or _condition_fault(conditions)
        case ("EXPIREAT" | "PEXPIREAT", _, at, *_):
            return _span_fault(name, at, None, least=-INTEGER_MAX - 1)
        case ("EXPIRETIME" | "PEXPIRETIME", _, *now):
            return _span_fault(name, now[0], unit) if now else NO_TIME_OF_DAY
        case _:
            return None


_SET_FLAGS = frozenset({"NX", "XX", "GET", "KEEPTTL"})
_GETEX_FLAGS = frozenset({"PERSIST"})


def _options_in(words: Sequence[str]) -> dict[str, str] | None:
    """Return the options by name, each with its number if any; None if they are invalid."""
    options: dict[str, str] = {}
    left = iter(words)
    for word in left:
        name = word.upper()
        has_number = name in UNITS or name in MOMENTS
        number = next(left, None) if has_number else ""
        if name in options or number is None or (has_number and not number):
            return None
        options[name] = number
    ends = options.keys() & {*UNITS, *MOMENTS, "KEEPTTL", "PERSIST"}
    return None if len(ends) > 1 or {"NX", "XX"} <= options.keys() else options


def _end_in(time: int, options: Mapping[str, str]) -> int | None:
    spans = [int(options[name]) * unit for name, unit in UNITS.items() if name in options]
    return time + spans[0] if spans else None


def _span_fault(name: str, amount: str, unit: int | None, *, least: int = 1) -> str | None:
    span = integer(amount)
    if span is None:
        return NO_INTEGER.text
    if unit is None and span >= least:
        return NO_TIME_OF_DAY
    is_good = unit is not None and least <= span * unit <= TIME_MAX
    return None if is_good else f"ERR invalid expire time in '{name}' command"


def _condition_fault(conditions: Sequence[str]) -> str | None:
    wanted = {condition.upper() for condition in conditions}
    unknown = [c for c in conditions if c.upper() not in ("NX", "XX", "GT", "LT")]
    if unknown:
        return f"ERR Unsupported option {unknown[0]}"
    if "NX" in wanted and len(wanted) > 1:
        return "ERR NX and XX, GT or LT options at the same time are not compatible"
    if {"GT", "LT"} <= wanted:
        return "ERR GT and LT options at the same time are not compatible"
    return None
