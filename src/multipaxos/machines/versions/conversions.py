"""
Converts keys, values and commands between the versions of the built-in state machines.

Up to version 3, all binary data was stored *escaped*, with a special character for each byte that
is not valid UTF-8. Later versions store binary values *packed*, in base64 after a prefix. See
:mod:`multipaxos.machines.texts` for both forms.

A cluster switches to a new version with one entry of its log. All clients wait while the state is
converted, so the conversion changes as few keys as it can. Until the switch, each server converts
its clients' commands to the old form, and converts the results to the new form.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any, TypeVar

from multipaxos.machines.keyspace.databases import TAG
from multipaxos.machines.keyspace.entries import Entries, Entry, expiry_of, text_at
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.pipelines import knows_databases
from multipaxos.machines.state_machine import Command, Failure, StateMachine
from multipaxos.machines.texts import (
    PACKED,
    as_escaped,
    bytes_of,
    escapes,
    from_escaped,
    text_of,
    value_of,
)
from multipaxos.machines.version_gates import Since
from multipaxos.machines.versions.earlier import NEWEST_VERSION, VERSIONS, without_limits

T = TypeVar("T")

PACKING_SECONDS = 5e-8
"""The estimated time to convert one character of an escaped value to base64."""
VISIT_SECONDS = 1e-6
"""The estimated time to check whether one value must be converted to base64."""
SWITCHED = Failure("REFUSED the chain has just switched to a new version: send this again")
"""
The error for a command that arrives too late: a server encoded it for version 3, but the cluster
has since switched to a version that would misread it.
"""

_NOT_YET = {
    Failure(f"ERR unknown command '{name}'"): Failure(
        f"ERR {name} is not available until the cluster has switched to version {version} of "
        "its state machine: upgrade all servers, then run 'multipaxos upgrade finish'"
    )
    for version in range(Since.COLLECTIONS, NEWEST_VERSION + 1)
    for name in VERSIONS[version - 1].commands.keys() - VERSIONS[version - 2].commands.keys()
}
"""
Maps the "unknown command" error for each newer command to an error that says how to upgrade.

The error is replaced only on its way to the client. The state machine itself must keep returning
the original error, so that old and new servers compute the same result.
"""

# ------------------------------------------------------------------------------ before the switch


def is_earlier(machine: StateMachine) -> bool:
    """
    Tell whether *machine* is an earlier version of a built-in one.

    If so, :func:`told_by` must convert its results before clients see them.
    """
    return machine.version < NEWEST_VERSION and machine.kind in ("dictionary", "register")


def is_unpacked(machine: StateMachine) -> bool:
    """Tell whether *machine* is a built-in one below version 4, which never uses base64."""
    return machine.version < Since.PACKED_VALUES and is_earlier(machine)


def asked_of(machine: StateMachine, command: Command) -> Command:
    """Return a client's *command* in a form that the version of *machine* knows."""
    if machine.version < Since.VALUE_LIMITS:
        command = without_limits(command)
    return tuple(map(as_escaped, command)) if is_unpacked(machine) else command


def told_by(machine: StateMachine, told: T) -> T:
    """
    Convert an output of *machine* to the form that the newest version uses.

    The output, *told*, may be a result, a tuple of commands, or the changes to report to clients
    that watch keys. If it contains an "unknown command" error because *machine* is too old, that
    error is replaced by one that says how to upgrade.
    """
    if not is_earlier(machine):
        return told
    explained: T = _explained(_from_escaped(told) if is_unpacked(machine) else told)
    return explained


def is_too_late(machine: StateMachine, command: Command) -> bool:
    """Tell whether *command* is in the encoding of version 3, and *machine* would misread it."""
    if not machine.is_built_in or machine.version < Since.PACKED_KEYS:
        return False
    keys = machine.keys_of_all([command]) or ()
    if knows_databases(machine) and any(word.startswith(TAG) for word in (*command, *keys)):
        return False  # It names a database, so it cannot have been encoded for version 3.
    words = without_limits(command)
    return any(map(_is_escaped, keys)) or any(_is_escaped(word, value_of) for word in words)


def _is_escaped(text: str, form: Callable[[bytes], str] = text_of) -> bool:
    """
    Tell whether *text* only looks packed (base64), and is really in the old, escaped form.

    Such a text begins with the prefix PACKED by chance. To detect it, convert it to bytes, and back
    to text with the function *form*. A text that is really packed comes back unchanged.
    """
    return text.startswith(PACKED) and form(bytes_of(text)) != text


def _explained(told: Any) -> Any:
    if type(told) is tuple and Failure in map(type, told):
        return tuple(map(_explained, told))
    return _NOT_YET.get(told, told) if type(told) is Failure else told


def _from_escaped(told: Any) -> Any:
    if type(told) is not tuple:
        return from_escaped(told) if type(told) is str else told
    # Check all strings at once first: converting a million keys one by one would take too long.
    is_plain = {*map(type, told)} == {str} and not any(map(str.startswith, told, repeat(PACKED)))
    return told if is_plain else tuple(map(_from_escaped, told))


# ------------------------------------------------------------------------------------ the switch


def converted(entries: Entries, *, old: int, new: int) -> Entries:
    """Convert *entries* from the version numbered *old* to the version numbered *new*."""
    if old < Since.PACKED_VALUES == new:
        return _with_values(entries, {key: _packed(text) for key, text in _binary_in(entries)})
    if old < Since.PACKED_VALUES < new:
        # Convert only the values that happen to begin with PACKED, the prefix that marks base64.
        # Other binary values keep their old form until they are written again.
        values = {
            key: from_escaped(text)
            for key, entry in entries.items()
            if (text := entry if type(entry) is str else entry[0]).startswith(PACKED)
        }
        return _with_packed_keys(_with_values(entries, values), _marked_keys(entries))
    if old < Since.PACKED_KEYS <= new:
        # Convert the old keys that happen to begin with PACKED, the prefix that marks base64. The
        # switch to version 4 missed them, so clients have been unable to reach them since then.
        return _with_packed_keys(entries, [*filter(_is_escaped, _marked_keys(entries))])
    return entries


def needs_no_conversion(machine: StateMachine, sized: SizedState) -> bool:
    """Tell whether *machine* can be upgraded without converting its state, which is in *sized*."""
    is_packing = machine.is_built_in and machine.version >= Since.PACKED_VALUES
    return is_packing and not any(map(_is_escaped, sized.notable.keys))


def cost_of_packing(entries: Entries) -> tuple[float, int]:
    """Estimate the seconds that a switch to version 4 takes, and the bytes that it adds."""
    characters = growth = 0
    for _, text in _binary_in(entries):
        data = text.encode(errors="surrogatepass")
        escaped = data.count(escapes.BEGINNING)
        if escaped or "\0" in text:
            characters += len(text)
            # In the old form, each invalid byte is stored as a character of four bytes. Base64
            # stores every three bytes as four.
            growth += len(PACKED) + (len(data) - 3 * escaped + 2) // 3 * 4 - len(data)
    return characters * PACKING_SECONDS, growth


def _binary_in(entries: Entries) -> list[tuple[str, str]]:
    return [
        (key, text)
        for key, entry in entries.items()
        if not (text := text_at(0, entry) or "").isascii() or "\0" in text
    ]


def _packed(escaped: str) -> str:
    return value_of(escapes.bytes_of(escaped))


def _with_values(entries: Entries, values: dict[str, str]) -> Entries:
    changed = {
        key: (value, *entry[1:]) if type(entry) is tuple else value
        for key, value in values.items()
        if value != text_at(0, entry := entries[key])
    }
    return entries.update(changed) if changed else entries


def _marked_keys(entries: Entries) -> list[str]:
    return [key for key in entries if key.startswith(PACKED)]


def _with_packed_keys(entries: Entries, escaped: list[str]) -> Entries:
    """
    Rename each key in the list *escaped* to its packed (base64) form.

    A key can be set to expire together with another key, and its entry then names that other key.
    Such references to a renamed key are updated too.

    If a key with the new name exists already, it is kept, and the key with the old name is dropped.
    """
    if not escaped:
        return entries
    names = {key: from_escaped(key) for key in escaped}
    after = entries.mutate()
    for key in names:
        del after[key]
    for key, entry in entries.items():
        moved = _with_anchor(entry, names)
        if names[key] not in after if key in names else moved is not entry:
            after[names.get(key, key)] = moved
    return after.finish()


def _with_anchor(entry: Entry, names: dict[str, str]) -> Entry:
    match entry, expiry_of(entry):
        case (value, end, _, *stamp), (_, str(anchor)) if anchor in names:
            return (value, end, names[anchor], *stamp)
        case _:
            return entry
