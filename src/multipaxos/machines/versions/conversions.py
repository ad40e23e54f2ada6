"""
Converts texts between the versions of the built-in machines.

A chain that switches converts its entries within one link, while all clients wait, so it changes as
few as it can. Until then, a server converts what its clients send and get.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any, TypeVar

from multipaxos.machines.keyspace.databases import TAG
from multipaxos.machines.keyspace.entries import Entries, Entry, expiry_of, text_at
from multipaxos.machines.keyspace.quota import Tally
from multipaxos.machines.pipelines import knows_databases
from multipaxos.machines.state_machine import (
    FOURTH_VERSION,
    SIXTH_VERSION,
    Command,
    Failure,
    StateMachine,
)
from multipaxos.machines.texts import (
    PACKED,
    as_escaped,
    bytes_of,
    escapes,
    from_escaped,
    text_of,
    value_of,
)
from multipaxos.machines.versions.earlier import NEWEST_VERSION, VERSIONS, without_limits

T = TypeVar("T")

PACKING_SECONDS = 5e-8
"""About how long it takes to pack a character of an escaped value ..."""
VISIT_SECONDS = 1e-6
"""... and to see whether a value needs that."""
SWITCHED = Failure("REFUSED the chain has just switched to a new version: send this again")
"""The result of a command that was converted for version 3, and would be misread after it."""

_NOT_YET = {
    Failure(f"ERR unknown command '{name}'"): Failure(
        f"ERR {name} is not available until the cluster has switched to version {version} of "
        "its state machine: upgrade all servers, then run 'multipaxos upgrade finish'"
    )
    for version in range(SIXTH_VERSION, NEWEST_VERSION + 1)
    for name in VERSIONS[version - 1].commands.keys() - VERSIONS[version - 2].commands.keys()
}
"""What clients are told instead of what the chain says, which older servers must say too."""

# ------------------------------------------------------------------------------ before the switch


def is_earlier(machine: StateMachine) -> bool:
    """Tell whether *machine* is a built-in one whose results need :func:`told_by`."""
    return machine.version < NEWEST_VERSION and machine.kind in ("dictionary", "register")


def is_unpacked(machine: StateMachine) -> bool:
    """Tell whether *machine* is a built-in one that holds all bytes escaped."""
    return machine.version < FOURTH_VERSION and is_earlier(machine)


def asked_of(machine: StateMachine, command: Command) -> Command:
    """Return a client's *command* in a form that the version of *machine* knows."""
    if machine.version <= FOURTH_VERSION:
        command = without_limits(command)
    return tuple(map(as_escaped, command)) if is_unpacked(machine) else command


def told_by(machine: StateMachine, told: T) -> T:
    """Return the results, changes or commands that *machine* has *told* with today's texts."""
    if not is_earlier(machine):
        return told
    explained: T = _explained(_from_escaped(told) if is_unpacked(machine) else told)
    return explained


def is_too_late(machine: StateMachine, command: Command) -> bool:
    """Tell whether *command* was converted for version 3, and *machine* would misread it."""
    if not machine.is_built_in or machine.version <= FOURTH_VERSION:
        return False
    keys = machine.keys_of_all([command]) or ()
    if knows_databases(machine) and any(word.startswith(TAG) for word in (*command, *keys)):
        return False  # No server sends a tag before the switch.
    words = without_limits(command)
    return any(map(_is_escaped, keys)) or any(_is_escaped(word, value_of) for word in words)


def _is_escaped(text: str, form: Callable[[bytes], str] = text_of) -> bool:
    """Tell whether *text* only looks packed: no bytes have it as their key, or in that *form*."""
    return text.startswith(PACKED) and form(bytes_of(text)) != text


def _explained(told: Any) -> Any:
    if type(told) is tuple and Failure in map(type, told):
        return tuple(map(_explained, told))
    return _NOT_YET.get(told, told) if type(told) is Failure else told


def _from_escaped(told: Any) -> Any:
    if type(told) is not tuple:
        return from_escaped(told) if type(told) is str else told
    # A list of a million keys takes too long one by one.
    is_plain = {*map(type, told)} == {str} and not any(map(str.startswith, told, repeat(PACKED)))
    return told if is_plain else tuple(map(_from_escaped, told))


# ------------------------------------------------------------------------------------ the switch


def converted(entries: Entries, *, old: int, new: int) -> Entries:
    """Return the *entries* of the version *old* as the version *new* holds them."""
    if old < FOURTH_VERSION == new:
        return _with_values(entries, {key: _packed(text) for key, text in _binary_in(entries)})
    if old < FOURTH_VERSION < new:
        # Other binary values stay escaped until they are written again.
        values = {
            key: from_escaped(text)
            for key, entry in entries.items()
            if (text := entry if type(entry) is str else entry[0]).startswith(PACKED)
        }
        return _with_packed_keys(_with_values(entries, values), _marked_keys(entries))
    if old == FOURTH_VERSION < new:
        # The switch to version 4 left the keys as they were, where no client could name them.
        return _with_packed_keys(entries, [*filter(_is_escaped, _marked_keys(entries))])
    return entries


def needs_no_conversion(machine: StateMachine, tally: Tally) -> bool:
    """Tell whether a later version holds the state in *tally* just as *machine* does."""
    is_packing = machine.is_built_in and machine.version >= FOURTH_VERSION
    return is_packing and not any(map(_is_escaped, tally.notable))


def cost_of_packing(entries: Entries) -> tuple[float, int]:
    """Estimate the seconds that a switch to version 4 takes, and the bytes that it adds."""
    characters = growth = 0
    for _, text in _binary_in(entries):
        data = text.encode(errors="surrogatepass")
        escaped = data.count(escapes.BEGINNING)
        if escaped or "\0" in text:
            characters += len(text)
            # An escape takes four bytes for one, and base64 four for three.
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
    """Pack the *escaped* keys, also where they are anchors. A key that is packed already wins."""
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
