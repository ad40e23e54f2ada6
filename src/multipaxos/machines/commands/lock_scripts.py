"""
The three Lua scripts of redis-py's lock, imitated in Python and recognized by their SHA-1.

The second release of multipaxos had no Lua, so it ran these imitations for EVALSHA. They remain
because old replicated logs contain those EVALSHA commands, and because programs of that release may
still send them. Today, an EVALSHA from a Redis client runs the real Lua script.
"""

from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR, try_parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.entries import MILLISECOND, TTL_MICROSECONDS_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import Command, CommandFailedError, Result

_RELEASE_SHA = "c3f8721cbb97f72bc19e972846bd7aaf91901658"
_EXTEND_SHA = "f335028e570b0f7f958d558097d9857b8dd9b09b"
_REACQUIRE_SHA = "86adac77e1e4eac7090cbbe12386ad98a2b4124c"

COMMANDS = DeclarationTable()


def _check_script(command: Command) -> None:
    _, digest, count, _, *arguments = command
    argument_count = {_RELEASE_SHA: 1, _REACQUIRE_SHA: 2, _EXTEND_SHA: 3}.get(digest.lower())
    if argument_count is None:
        raise CommandFailedError("NOSCRIPT No matching script. Please use EVAL.")
    ttl_ms = try_parse_int(arguments[1]) if arguments[1:] else 0
    if (
        (count, len(arguments)) != ("1", argument_count)
        or ttl_ms is None
        or abs(ttl_ms) * MILLISECOND > TTL_MICROSECONDS_MAX
    ):
        raise CommandFailedError(SYNTAX_ERROR)


@COMMANDS.writes("EVALSHA digest numkeys key [argument ...]", check=_check_script)
def _evaluate(
    keyspace: Keyspace, digest: str, _: str, key: str, token: str, *numbers: str
) -> Result:
    expiry = keyspace.expiry(key)  # A tuple that begins with the expiry time; empty without a TTL.
    if not keyspace.has_value(key, token) or (digest.lower() == _EXTEND_SHA and not expiry):
        return 0
    if not numbers:
        return int(keyspace.delete(key))
    # A last argument of "0" adds to the current TTL instead of replacing it.
    start_time = expiry[0] if expiry and numbers[1:] == ("0",) else keyspace.time
    expires_at = start_time + int(numbers[0]) * MILLISECOND
    if expires_at > keyspace.time:
        keyspace.expire(key, (expires_at,))
    return 1
