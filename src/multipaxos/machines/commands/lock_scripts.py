"""
The three Lua scripts of redis-py's lock, imitated in Python and recognized by their SHA-1.

The second release of multipaxos had no Lua, so it ran these imitations for EVALSHA. They remain
because old replicated logs contain those EVALSHA commands, and because programs of that release may
still send them. Today, an EVALSHA from a Redis client runs the real Lua script.
"""

from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.syntax import SYNTAX, integer
from multipaxos.machines.keyspace.entries import MILLISECOND, TIME_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import Command, FailedError, Result

_RELEASE = "c3f8721cbb97f72bc19e972846bd7aaf91901658"
_EXTEND = "f335028e570b0f7f958d558097d9857b8dd9b09b"
_REACQUIRE = "86adac77e1e4eac7090cbbe12386ad98a2b4124c"

COMMANDS = Table()


def _check_script(command: Command) -> None:
    _, digest, count, _, *arguments = command
    needed = {_RELEASE: 1, _REACQUIRE: 2, _EXTEND: 3}.get(digest.lower())
    if needed is None:
        raise FailedError("NOSCRIPT No matching script. Please use EVAL.")
    span = integer(arguments[1]) if arguments[1:] else 0
    if (
        (count, len(arguments)) != ("1", needed)
        or span is None
        or abs(span) * MILLISECOND > TIME_MAX
    ):
        raise FailedError(SYNTAX)


@COMMANDS.writes("EVALSHA digest numkeys key [argument ...]", check=_check_script)
def _evaluate(keys: Keyspace, digest: str, _: str, key: str, token: str, *numbers: str) -> Result:
    expiry = keys.expiry(key)
    if not keys.holds(key, token) or (digest.lower() == _EXTEND and not expiry):
        return 0
    if not numbers:
        return int(keys.delete(key))
    end = (expiry[0] if expiry and numbers[1:] == ("0",) else keys.time) + int(
        numbers[0]
    ) * MILLISECOND
    if end > keys.time:
        keys.expire(key, (end,))
    return 1
