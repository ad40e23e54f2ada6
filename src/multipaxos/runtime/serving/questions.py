"""A server's replies to the questions about itself and its own copy of the data."""

import json

from multipaxos.chain.links import Chosen, Code
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Action, Ask, ReadStale, RefusedError, Watch
from multipaxos.front_end.commands.command_table import integer, require
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.requests.interface import OUTSIDER
from multipaxos.front_end.rights import EVERY_KEY, Rights
from multipaxos.machines.keyspace.databases import TAGS
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.majority import CannotGoOnError, StillAskingError
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.ports import StorageError

HISTORY_COUNT_MAX = 100_000
NO_DATA_HERE = resp.error(f"CLUSTERDOWN not done: {OUTSIDER}")


def shows_data(action: Action) -> bool:
    """Tell whether *action* reads this server's own copy of the data, without asking its peers."""
    is_copy = isinstance(action, Ask) and action.name in ("MULTIPAXOS|HISTORY", "MULTIPAXOS|BACKUP")
    return is_copy or isinstance(action, ReadStale | Watch)


def operators_reply(asked: Ask, server: Node, rights: Rights) -> resp.Reply:
    """Return the reply to a MULTIPAXOS subcommand, or raise RefusedError."""
    try:
        match asked.name:
            case "MULTIPAXOS|STATUS":
                return resp.bulk(_status_for(rights, server.status()))
            case "MULTIPAXOS|MEMBERS":
                return resp.bulk(server.members(asks_around=bool(asked.words)))
            case "MULTIPAXOS|RECOVER":
                return resp.bulk(server.go_on_alone(asked.words[0]))
            case "MULTIPAXOS|HANDOVER":
                refusal = server.hand_over(asked.words[0])
                return resp.OK if refusal is None else resp.error(f"REFUSED {refusal}")
            case _:
                links = server.history(integer(asked.words[0], "count", HISTORY_COUNT_MAX))
                shown = (at for at, tag in enumerate(TAGS) if json.dumps(tag)[:-1] in links)
                require(rights.refusal_of_databases(shown))
                return resp.bulk(links)
    except CannotGoOnError as error:
        # Clients up to release 0.8 send MULTIPAXOS CODES, but expect no code here.
        has_code = isinstance(error, StillAskingError) and asked.words[-1].upper() == "CODES"
        code = f":{Code.BUSY}" if has_code else ""
        raise RefusedError(f"REFUSED{code} {error}") from error
    except StorageError as error:
        raise RefusedError(f"ERR {error}") from error


def script_cache_reply(asked: Ask, cache: SourceCache) -> resp.Reply:
    """Return the reply to SCRIPT EXISTS or SCRIPT FLUSH, or raise RefusedError."""
    words = [*map(str.lower, asked.words)]
    if asked.name == "SCRIPT|EXISTS":
        return resp.array([resp.integer(cache.get(digest) is not None) for digest in words])
    if words not in ([], ["async"], ["sync"]):
        raise RefusedError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    cache.clear()
    return resp.OK


def _status_for(rights: Rights, whole: str) -> str:
    """
    Return the part of the server's status that a user with these *rights* may see.

    *whole* is the complete status, as JSON. Its field ``value`` summarizes the stored data, so that
    field is hidden unless the user may read all keys of database 0.
    """
    if EVERY_KEY in rights.read and 0 in rights.databases:
        return whole
    return json.dumps(json.loads(whole) | {"value": "(hidden)", "has_keys": True})


def stale_pieces(command: Command, server: Node, *, is_packed: bool) -> resp.Pieces:
    """
    Run the read *command* on this server's own, possibly stale data, and yield the reply in pieces.

    This is used for a stale read that is part of a transaction.
    """
    steps = server.stale_steps(command)
    try:
        while steps is not None:
            next(steps)
            yield b""
        read = server.read_stale(command)
    except StopIteration as end:
        read = end.value
    reply = stale_reply(read, is_packed=is_packed)
    yield from [reply] if isinstance(reply, bytes) else reply


def stale_reply(read: Chosen | None, *, is_packed: bool) -> resp.Reply | resp.Pieces:
    """
    Return the reply to a read of this server's own, possibly stale data.

    *read* holds the result. It is None if the server has no data yet; the reply is then an error.
    """
    if read is None:
        return resp.error("REFUSED this server has no memory yet")
    return resp.link_and_pieces(read.link, read.result, is_packed=is_packed)
