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

from multipaxos.machines.keyspace.databases import DATABASE_MARKER
from multipaxos.machines.keyspace.entries import Entries, Entry, expiry_of, value_at_time
from multipaxos.machines.keyspace.quota import SizedState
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
VISIT_SECONDS = 1e-6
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
    Tell whether *machine* is an earlier version of a built-in one.

    If so, :func:`upgrade_output` must convert its results before clients see them.
    """
    return machine.version < NEWEST_VERSION and machine.kind in ("dictionary", "register")


def predates_base64(machine: StateMachine) -> bool:
    """Tell whether *machine* is a built-in one below version 4, which never uses base64."""
    return machine.version < SinceVersion.BASE64_VALUES and is_old_version(machine)


def downgrade_command(machine: StateMachine, command: Command) -> Command:
    """Return a client's *command* in a form that the version of *machine* knows."""
    if machine.version < SinceVersion.VALUE_LIMITS:
        command = without_size_limits(command)
    return tuple(map(as_escaped, command)) if predates_base64(machine) else command


def upgrade_output(machine: StateMachine, output: T) -> T:
    """
    Convert an output of *machine* to the form that the newest version uses.

    The output, *output*, may be a result, a tuple of commands, or the changes to report to clients
    that watch keys. If it contains an "unknown command" error because *machine* is too old, that
    error is replaced by one that says how to upgrade.
    """
    if not is_old_version(machine):
        return output
    upgraded: T = _add_upgrade_hints(_from_escaped(output) if predates_base64(machine) else output)
    return upgraded


def has_outdated_encoding(machine: StateMachine, command: Command) -> bool:
    """Tell whether *command* is in the encoding of version 3, and *machine* would misread it."""
    if not machine.is_built_in or machine.version < SinceVersion.BASE64_KEYS:
        return False
    keys = machine.keys_of_all([command]) or ()
    if supports_databases(machine) and any(
        argument.startswith(DATABASE_MARKER) for argument in (*command, *keys)
    ):
        return False  # It names a database, so it cannot have been encoded for version 3.
    arguments = without_size_limits(command)
    return any(map(_only_looks_like_base64, keys)) or any(
        _only_looks_like_base64(argument, value_from_bytes) for argument in arguments
    )


def _only_looks_like_base64(text: str, from_bytes: Callable[[bytes], str] = text_of) -> bool:
    """
    Tell whether *text* only looks packed (base64), and is really in the old, escaped form.

    Such a text begins with the prefix PACKED by chance. To detect it, convert it to bytes, and back
    to text with the function *from_bytes*. A text that is really packed comes back unchanged.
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
    is_plain = {*map(type, output)} == {str} and not any(
        map(str.startswith, output, repeat(BASE64_PREFIX))
    )
    return output if is_plain else tuple(map(_from_escaped, output))


# ------------------------------------------------------------------------------------ the switch


def convert_entries(entries: Entries, *, old: int, new: int) -> Entries:
    """Convert *entries* from the version numbered *old* to the version numbered *new*."""
    if old < SinceVersion.BASE64_VALUES == new:
        return _with_values(
            entries, {key: _escaped_to_value(text) for key, text in _binary_values(entries)}
        )
    if old < SinceVersion.BASE64_VALUES < new:
        # Convert only the values that happen to begin with PACKED, the prefix that marks base64.
        # Other binary values keep their old form until they are written again.
        values = {
            key: from_escaped(text)
            for key, entry in entries.items()
            if (text := entry if type(entry) is str else entry[0]).startswith(BASE64_PREFIX)
        }
        return _with_base64_keys(_with_values(entries, values), _keys_with_base64_prefix(entries))
    if old < SinceVersion.BASE64_KEYS <= new:
        # Convert the old keys that happen to begin with PACKED, the prefix that marks base64. The
        # switch to version 4 missed them, so clients have been unable to reach them since then.
        return _with_base64_keys(
            entries, [*filter(_only_looks_like_base64, _keys_with_base64_prefix(entries))]
        )
    return entries


def needs_no_conversion(machine: StateMachine, sized_state: SizedState) -> bool:
    """Tell whether *machine* can be upgraded without converting its state, which is in *sized_state*."""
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
    return [
        (key, text)
        for key, entry in entries.items()
        if not (text := value_at_time(0, entry) or "").isascii() or "\0" in text
    ]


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
    Rename each key in the list *escaped* to its packed (base64) form.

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
        if new_names[key] not in after if key in new_names else moved is not entry:
            after[new_names.get(key, key)] = moved
    return after.finish()


def _rename_lease_key(entry: Entry, new_names: dict[str, str]) -> Entry:
    match entry, expiry_of(entry):
        case (value, expires_at, _, *stamp), (_, str(lease_key)) if lease_key in new_names:
            return (value, expires_at, new_names[lease_key], *stamp)
        case _:
            return entry
