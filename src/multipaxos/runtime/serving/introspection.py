"""Replies to the commands that inspect or administer a server, or read its local data."""

import json
from dataclasses import replace

from multipaxos.chain.links import Chosen, Code
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    InvalidCommandError,
    LocalCommand,
    ReadStale,
    StreamKeyChanges,
)
from multipaxos.front_end.commands.command_table import parse_bounded_int, raise_if_refused
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.requests.interface import NOT_A_MEMBER
from multipaxos.front_end.rights import EVERY_KEY, Rights
from multipaxos.machines.keyspace.databases import DATABASE_PREFIXES
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.health.quorum_loss import RecoveryRefusedError, StillProbingError
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.ports import StorageError
from multipaxos.server_status import ServerStatus

HISTORY_COUNT_MAX = 100_000
NOT_A_MEMBER_ERROR = resp.error(f"CLUSTERDOWN not done: {NOT_A_MEMBER}")


def reads_local_data(action: Action) -> bool:
    """Return whether *action* reads this server's local data, without asking its peers."""
    export_commands = ("MULTIPAXOS|HISTORY", "MULTIPAXOS|BACKUP")
    is_export = isinstance(action, LocalCommand) and action.name in export_commands
    return is_export or isinstance(action, ReadStale | StreamKeyChanges)


def admin_reply(query: LocalCommand, server: Node, rights: Rights) -> resp.Reply:
    """Return the reply to a MULTIPAXOS subcommand, or raise InvalidCommandError."""
    try:
        match query.name:
            case "MULTIPAXOS|STATUS":
                return resp.bulk(json.dumps(_redact_status(rights, server.status()).to_dict()))
            case "MULTIPAXOS|MEMBERS":
                return resp.bulk(server.members(probes_peers=bool(query.arguments)))
            case "MULTIPAXOS|RECOVER":  # Forced recovery after quorum loss.
                return resp.bulk(server.force_new_cluster(query.arguments[0]))
            case "MULTIPAXOS|HANDOVER":  # Leadership transfer.
                refusal = server.hand_over(query.arguments[0])
                return resp.OK if refusal is None else resp.error(f"REFUSED {refusal}")
            case _:  # MULTIPAXOS HISTORY
                count = parse_bounded_int(query.arguments[0], "count", HISTORY_COUNT_MAX)
                links = server.history(count)
                # Search the JSON for strings that begin with a database's key prefix.
                databases = (
                    database
                    for database, prefix in enumerate(DATABASE_PREFIXES)
                    if json.dumps(prefix)[:-1] in links
                )
                raise_if_refused(rights.refusal_of_databases(databases))
                return resp.bulk(links)
    except RecoveryRefusedError as error:
        # StillProbingError: the server does not know yet whether the quorum is lost.
        has_code = isinstance(error, StillProbingError) and query.arguments[-1].upper() == "CODES"
        code = f":{Code.BUSY}" if has_code else ""
        raise InvalidCommandError(f"REFUSED{code} {error}") from error
    except StorageError as error:
        raise InvalidCommandError(f"ERR {error}") from error


def script_cache_reply(query: LocalCommand, cache: SourceCache) -> resp.Reply:
    """Return the reply to SCRIPT EXISTS or SCRIPT FLUSH, or raise InvalidCommandError."""
    arguments = [*map(str.lower, query.arguments)]
    if query.name == "SCRIPT|EXISTS":
        return resp.array([resp.integer(cache.get(digest) is not None) for digest in arguments])
    if arguments not in ([], ["async"], ["sync"]):
        raise InvalidCommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    cache.clear()
    return resp.OK


def _redact_status(rights: Rights, status: ServerStatus) -> ServerStatus:
    """
    Return the part of the server's status that a user with these *rights* may see.

    The field ``value`` summarizes the stored data, so it is hidden unless the user may read all
    keys of database 0.
    """
    if EVERY_KEY in rights.read and 0 in rights.databases:
        return status
    return replace(status, value="(hidden)", has_keys=True)


def stale_reply_chunks(command: Command, server: Node, *, uses_base64: bool) -> resp.Chunks:
    """
    Run the read *command* on this server's own, possibly stale data, and yield the reply in chunks.

    This is used for a stale read that is part of a transaction.
    """
    steps = server.incremental_stale_read(command)
    try:
        while steps is not None:
            next(steps)
            yield b""
        read = server.read_stale(command)
    except StopIteration as end:
        read = end.value
    reply = stale_reply(read, uses_base64=uses_base64)
    if isinstance(reply, bytes):
        yield reply
    else:
        yield from reply


def stale_reply(read: Chosen | None, *, uses_base64: bool) -> resp.Reply | resp.Chunks:
    """
    Return the reply to a read of this server's own, possibly stale data.

    *read* holds the result. It is None if the server has no data yet; the reply is then an error.
    """
    if read is None:
        return resp.error("REFUSED this server has no state yet")
    return resp.link_and_chunked_result(read.link, read.result, accepts_base64=uses_base64)
