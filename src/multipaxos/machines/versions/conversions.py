"""
Converts keys, values and commands between the versions of the built-in state machines.

Up to version 3, all binary data was stored *escaped*, with a special character for each byte that
is not valid UTF-8. Later versions store binary values in base64, after a prefix. See
:mod:`multipaxos.machines.texts` for both forms.

A cluster switches to a new version with one entry of its log. All clients wait while the state is
converted, so the conversion changes as few keys as it can. Until the switch, each server converts
its clients' commands to the old form, and converts the results to the new form.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any, TypeVar

from multipaxos.machines.keyspace.databases import DATABASE_MARKER
from multipaxos.machines.keyspace.entries import Entries, Entry, expiry_of, value_at_time
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.pipelines import supports_databases
from multipaxos.machines.state_machine import Command, Failure, StateMachine
from multipaxos.machines.texts import (
    BASE64_PREFIX,
    as_escaped,
    bytes_of,
    escapes,
    from_escaped,
    text_of,
    value_from_bytes,
)
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.machines.versions.definitions import NEWEST_VERSION, VERSIONS, without_size_limits

T = TypeVar("T")

BASE64_CHARACTER_SECONDS = 5e-8
"""The estimated time to convert one character of an escaped value to base64."""
SCAN_PER_KEY_SECONDS = 1e-6
"""The estimated time to check whether one value must be converted to base64."""
VERSION_SWITCHED = Failure("REFUSED the chain has just switched to a new version: send this again")
"""
The error for a command that arrives too late: a server encoded it for version 3, but the cluster
has since switched to a version that would misread it.
"""

_UPGRADE_HINTS = {
    Failure(f"ERR unknown command '{name}'"): Failure(
        f"ERR {name} is not available until the cluster has switched to version {version} of "
        "its state machine: upgrade all servers, then run 'multipaxos upgrade finish'"
    )
    for version in range(SinceVersion.COLLECTIONS, NEWEST_VERSION + 1)
    for name in VERSIONS[version - 1].commands.keys() - VERSIONS[version - 2].commands.keys()
}
"""
Maps the "unknown command" error for each newer command to an error that says how to upgrade.

The error is replaced only on its way to the client. The state machine itself must keep returning
the original error, so that old and new servers compute the same result.
"""

# ------------------------------------------------------------------------------ before the switch


def is_old_version(machine: StateMachine) -> bool:
    """
    Return whether *machine* is an earlier version of a built-in one.

    If so, :func:`output_in_newest_format` must convert its results before clients see them.
    """
    # Both built-in machines store keys. The "register" also lets commands omit the key.
    return machine.version < NEWEST_VERSION and machine.kind in ("dictionary", "register")


def predates_base64(machine: StateMachine) -> bool:
    """Return whether *machine* is a built-in one below version 4, which never uses base64."""
    return machine.version < SinceVersion.BASE64_VALUES and is_old_version(machine)


def downgrade_command(machine: StateMachine, command: Command) -> Command:
    """Return a client's *command* in a form that the version of *machine* knows."""
    if machine.version < SinceVersion.VALUE_LIMITS:
        # Servers append the maximum size of a value to commands, which older versions do not parse.
        command = without_size_limits(command)
    return tuple(map(as_escaped, command)) if predates_base64(machine) else command


def output_in_newest_format(machine: StateMachine, output: T) -> T:
    """
    Convert an output of *machine* to the form that the newest version uses.

    *output* may be a result, a tuple of commands, or the changes to report to clients
    that watch keys. If it contains an "unknown command" error because *machine* is too old, that
    error is replaced by one that says how to upgrade.
    """
    if not is_old_version(machine):
        return output
    if predates_base64(machine):
        output = _from_escaped(output)
    upgraded: T = _add_upgrade_hints(output)
    return upgraded


def has_outdated_encoding(machine: StateMachine, command: Command) -> bool:
    """Return whether *command* is in the encoding of version 3, and *machine* would misread it."""
    if not machine.is_built_in or machine.version < SinceVersion.BASE64_KEYS:
        return False
    keys = machine.keys_of_all([command]) or ()
    if supports_databases(machine) and any(
        argument.startswith(DATABASE_MARKER) for argument in (*command, *keys)
    ):
        return False  # It names a database, so it cannot have been encoded for version 3.
    arguments = without_size_limits(command)
    outdated_values = map(_only_looks_like_base64, arguments, repeat(value_from_bytes))
    return any(map(_only_looks_like_base64, keys)) or any(outdated_values)


def _only_looks_like_base64(text: str, from_bytes: Callable[[bytes], str] = text_of) -> bool:
    """
    Return whether *text* only looks like base64, and is really in the old, escaped form.

    Such a string begins with the prefix BASE64_PREFIX by chance. To detect it, convert it to bytes,
    and back to text with the function *from_bytes*. A string that is really base64-encoded comes
    back unchanged.
    """
    return text.startswith(BASE64_PREFIX) and from_bytes(bytes_of(text)) != text


def _add_upgrade_hints(output: Any) -> Any:
    if type(output) is tuple and Failure in map(type, output):
        return tuple(map(_add_upgrade_hints, output))
    return _UPGRADE_HINTS.get(output, output) if type(output) is Failure else output


def _from_escaped(output: Any) -> Any:
    if type(output) is not tuple:
        return from_escaped(output) if type(output) is str else output
    # Check all strings at once first: converting a million keys one by one would take too long.
    are_strings = {*map(type, output)} == {str}
    is_unchanged = are_strings and not any(map(str.startswith, output, repeat(BASE64_PREFIX)))
    return output if is_unchanged else tuple(map(_from_escaped, output))


# ------------------------------------------------------------------------------------ the switch


def convert_entries(entries: Entries, *, old: int, new: int) -> Entries:
    """Convert *entries* from the version numbered *old* to the version numbered *new*."""
    if old < SinceVersion.BASE64_VALUES == new:
        values = {key: _escaped_to_value(text) for key, text in _binary_values(entries)}
        return _with_values(entries, values)
    if old < SinceVersion.BASE64_VALUES < new:
        # Convert only the values that happen to begin with BASE64_PREFIX, the prefix that marks
        # base64. Other binary values keep their old form until they are written again.
        values = {}
        for key, entry in entries.items():
            text = entry[0] if type(entry) is tuple else entry
            if text.startswith(BASE64_PREFIX):
                values[key] = from_escaped(text)
        return _with_base64_keys(_with_values(entries, values), _keys_with_base64_prefix(entries))
    if old < SinceVersion.BASE64_KEYS <= new:
        # Convert the old keys that happen to begin with BASE64_PREFIX, the prefix that marks
        # base64. The switch to version 4 missed them, so clients have been unable to reach them
        # since then.
        missed_keys = [*filter(_only_looks_like_base64, _keys_with_base64_prefix(entries))]
        return _with_base64_keys(entries, missed_keys)
    return entries


def needs_no_conversion(machine: StateMachine, sized_state: SizedState) -> bool:
    """Return whether *machine* can be upgraded without converting *sized_state*."""
    uses_base64 = machine.is_built_in and machine.version >= SinceVersion.BASE64_VALUES
    return uses_base64 and not any(map(_only_looks_like_base64, sized_state.key_index.keys))


def base64_conversion_cost(entries: Entries) -> tuple[float, int]:
    """Estimate the seconds that a switch to version 4 takes, and the bytes that it adds."""
    characters = growth = 0
    for _, text in _binary_values(entries):
        data = text.encode(errors="surrogatepass")
        escaped = data.count(escapes.ESCAPE_LEAD_BYTES)
        if escaped or "\0" in text:
            characters += len(text)
            # In the old form, each invalid byte is stored as a character of four bytes. Base64
            # stores every three bytes as four.
            growth += len(BASE64_PREFIX) + (len(data) - 3 * escaped + 2) // 3 * 4 - len(data)
    return characters * BASE64_CHARACTER_SECONDS, growth


def _binary_values(entries: Entries) -> list[tuple[str, str]]:
    values = []
    for key, entry in entries.items():
        text = unpack(value_at_time(0, entry) or "")  # At time 0, no key has expired.
        if not text.isascii() or "\0" in text:
            values.append((key, text))
    return values


def _escaped_to_value(escaped: str) -> str:
    return value_from_bytes(escapes.bytes_of(escaped))


def _with_values(entries: Entries, values: dict[str, str]) -> Entries:
    changed = {
        key: (value, *entry[1:]) if type(entry) is tuple else value
        for key, value in values.items()
        if value != value_at_time(0, entry := entries[key])
    }
    return entries.update(changed) if changed else entries


def _keys_with_base64_prefix(entries: Entries) -> list[str]:
    return [key for key in entries if key.startswith(BASE64_PREFIX)]


def _with_base64_keys(entries: Entries, escaped: list[str]) -> Entries:
    """
    Rename each key in the list *escaped* to its base64 form.

    A key can be set to expire together with another key, and its entry then names that other key.
    Such references to a renamed key are updated too.

    If a key with the new name exists already, it is kept, and the key with the old name is dropped.
    """
    if not escaped:
        return entries
    new_names = {key: from_escaped(key) for key in escaped}
    after = entries.mutate()
    for key in new_names:
        del after[key]
    for key, entry in entries.items():
        moved = _rename_lease_key(entry, new_names)
        # Store a renamed key unless its new name is taken, and any other key only if it changed.
        must_store = new_names[key] not in after if key in new_names else moved is not entry
        if must_store:
            after[new_names.get(key, key)] = moved
    return after.finish()


def _rename_lease_key(entry: Entry, new_names: dict[str, str]) -> Entry:
    """Rename the key that *entry* expires with (its lease key), if that is in *new_names*."""
    match entry, expiry_of(entry):
        case (value, expires_at, _, *rest), (_, str(lease_key)) if lease_key in new_names:
            return (value, expires_at, new_names[lease_key], *rest)
        case _:
            return entry
