"""
Replies: to questions that need no link, and for the outcomes of requests.

HELLO, ROLE and INFO describe the server in Redis' terms.
"""

import json
import os
import sys
from collections import Counter
from collections.abc import Collection, Mapping
from datetime import timedelta
from typing import TypeAlias

from multipaxos.chain.links import Chosen, Refused, Unknown
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.address import Address
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyspace.databases import TAGS, key_counts
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node import contact
from multipaxos.runtime.node.internal_errors import contain
from multipaxos.runtime.node.majority import CannotGoOnError
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.rights import EVERY_KEY, Rights
from multipaxos.runtime.node.status import Role, is_dismissed
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Ask,
    ConnectionState,
    NameKind,
    Question,
    ReadStale,
    RefusedError,
    Watch,
)
from multipaxos.runtime.redis.commands.command_table import integer, require
from multipaxos.runtime.redis.commands.redis_commands import (
    EVICTION_POLICY,
    REDIS_VERSION,
    config_reply,
)
from multipaxos.runtime.redis.port.clients import kill_clients, list_clients
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.sentinel import sentinel_reply
from multipaxos.strategies.expiry import Expiring
from multipaxos.system.memory import resident_bytes

HISTORY_COUNT_MAX = 100_000
ACTS = frozenset({"MULTIPAXOS|RECOVER", "MULTIPAXOS|HANDOVER", "SCRIPT|FLUSH", "CLIENT|KILL"})
"""The questions that are logged as administrative acts."""
NO_MASTER = Address(host="?", port=0)
"""The master of a server that is cut off and knows no other."""

NO_DATA_HERE = resp.error(f"CLUSTERDOWN not done: {contact.OUTSIDER}")

Info: TypeAlias = Mapping[str, Mapping[str, object]]
"""The content of an INFO reply: sections by title, each with its fields."""


def shows_data(action: Action) -> bool:
    """Tell whether *action* reads this server's own copy of the data, without the others."""
    is_copy = isinstance(action, Ask) and action.name in ("MULTIPAXOS|HISTORY", "MULTIPAXOS|BACKUP")
    return is_copy or isinstance(action, ReadStale | Watch)


def reply_at_once(
    question: Question, port: PortContext, caller: ConnectionState
) -> resp.Reply | resp.Pieces:
    """Return the reply to *question*, asked at *port*, in the encoding of *caller*."""
    if shows_data(question) and is_dismissed(port.node.replica):
        question = NO_DATA_HERE
    if isinstance(question, bytes):
        return question
    if isinstance(question, ReadStale):
        return _stale_pieces(question.command, port.node, is_packed=caller.is_packed)
    if question.name in ACTS:
        port.recorder.act(caller, (*question.name.split("|"), *question.words))
    try:
        return answer(question, port, caller)
    except RefusedError as error:
        text = str(error)
    except CannotGoOnError as error:
        text = f"REFUSED {error}"
    except StorageError as error:
        text = f"ERR {error}"
    except Exception as error:
        if question.name in ACTS:
            raise  # It may be half done, and its connection will say so.
        text = contain(error).text
    return resp.error(text)


def answer(  # noqa: C901, PLR0911, PLR0912 - a case for each question
    asked: Ask, port: PortContext, caller: ConnectionState
) -> resp.Reply:
    """Return the reply to the question that was *asked* about the server."""
    words = [word.lower() for word in asked.words]
    match asked.name:
        case "MULTIPAXOS|STATUS":
            return resp.bulk(_status_for(caller.login.rights, port.node.status()))
        case "MULTIPAXOS|MEMBERS":
            return resp.bulk(port.node.members(asks_around=bool(words)))
        case "MULTIPAXOS|RECOVER":
            return resp.bulk(port.node.go_on_alone(asked.words[0]))
        case "MULTIPAXOS|HANDOVER":
            refusal = port.node.hand_over(asked.words[0])
            return resp.OK if refusal is None else resp.error(f"REFUSED {refusal}")
        case "MULTIPAXOS|HISTORY":
            links = port.node.history(integer(words[0], "count", HISTORY_COUNT_MAX))
            shown = (at for at, tag in enumerate(TAGS) if json.dumps(tag)[:-1] in links)
            require(caller.login.rights.refusal_of_databases(shown))
            return resp.bulk(links)
        case "INFO":
            return caller.encoding.verbatim(info_text(info_of(port), words))
        case "CONFIG|GET":
            quota_bytes = MIB * quota_mib_of(port.node.replica.snapshot.charter)
            return config_reply(asked.words, port.rules, caller, maxmemory=str(quota_bytes))
        case "HELLO":
            return welcome(caller, port.service.role())
        case "ROLE":
            return role_reply(port.service.role())
        case "CLIENT|LIST":
            return caller.encoding.verbatim(list_clients(port, words))
        case "CLIENT|KILL":
            return kill_clients(port, asked.words, caller)
        case name if name.startswith("PUBSUB|"):
            return port.channels.describe(asked, caller.login.rights)
        case "SCRIPT|EXISTS":
            known = map(port.scripts.cache.get, words)
            return resp.array([resp.integer(source is not None) for source in known])
        case "SCRIPT|FLUSH":
            if words not in ([], ["async"], ["sync"]):
                raise RefusedError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
            port.scripts.cache.clear()
            return resp.OK
        case _:
            return sentinel_reply(asked, port.node, caller)


def _status_for(rights: Rights, whole: str) -> str:
    """Return the *whole* status, without its summary of the state unless all may be read."""
    if EVERY_KEY in rights.read and 0 in rights.databases:
        return whole
    return json.dumps(json.loads(whole) | {"value": "(hidden)", "has_keys": True})


def _stale_pieces(command: Command, service: Node, *, is_packed: bool) -> resp.Pieces:
    steps = service.stale_steps(command)
    try:
        while steps is not None:
            next(steps)
            yield b""
        read = service.read_stale(command)
    except StopIteration as end:
        read = end.value
    reply = stale_reply(read, is_packed=is_packed)
    yield from [reply] if isinstance(reply, bytes) else reply


def stale_reply(read: Chosen | None, *, is_packed: bool) -> resp.Reply | resp.Pieces:
    """Return the reply to a stale *read*, which is None at a server without memory."""
    if read is None:
        return resp.error("REFUSED this server has no memory yet")
    return resp.link_and_pieces(read.link, read.result, is_packed=is_packed)


# ---------------------------------------------------------------------------------- in Redis' terms


def info_of(port: PortContext) -> Info:
    """Return the sections of INFO: on the server, its clients and their requests."""
    server, cached_scripts = port.node, len(port.scripts.cache)
    replica, role = server.replica, server.role()
    keys = key_counts(replica.snapshot.value)
    expires = replica.expiring_keys if isinstance(replica, Expiring) else Counter[int]()
    blocked = sum(each.proposals.pending is not None for each in port.connections)
    blocked += len(port.waiters) + (0 if port.io_worker is None else len(port.io_worker.waiting))
    blocking_keys, keys_of_groups = port.waiters.count_keys()
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": "standalone",
            "arch_bits": 64 if sys.maxsize > 2**32 else 32,
            "process_id": os.getpid(),
            "tcp_port": server.config.server(server.uid).client.port,
            "uptime_in_seconds": int(server.uptime_seconds),
            "uptime_in_days": timedelta(seconds=server.uptime_seconds).days,
        },
        "Memory": {
            "used_memory": (used_bytes := resident_bytes()),
            "used_memory_human": f"{used_bytes / MIB:.2f}M",
            "maxmemory_policy": EVICTION_POLICY,
            "number_of_cached_scripts": cached_scripts,
        },
        "Persistence": {"loading": 0, "rdb_bgsave_in_progress": 0, "aof_rewrite_in_progress": 0},
        "Replication": replication(role),
        "Cluster": {"cluster_enabled": 0},
        "Keyspace": {f"db{n}": f"keys={keys[n]},expires={expires[n]},avg_ttl=0" for n in keys},
        "Multipaxos": {
            "cluster": replica.membership.cluster,
            "uid": replica.uid,
            "chain": replica.chain_id or "",
            "state_machine": replica.machine.kind,
            "phase": server.phase,
            "link": role.link,
            "master": replica.master or "",
            "lease": _lease(replica, role),
            "queue_length": len(replica.queue),
            "quota_used_bytes": replica.snapshot.tally().bytes,
            "quota_bytes": MIB * quota_mib_of(replica.snapshot.charter),
        },
        "Clients": {
            "connected_clients": len(port.connections),
            "maxclients": port.rules.connections_max,
            "blocked_clients": blocked,
            "total_blocking_keys": blocking_keys,
            "total_blocking_keys_on_nokey": keys_of_groups,
            "pubsub_clients": port.subscribers(),
        },
        "Stats": {
            "total_connections_received": port.opened,
            "rejected_connections": port.turned_away,
            "evicted_clients": port.budget.evicted,
            "pubsub_channels": len(port.channels.audiences[NameKind.CHANNEL]),
            "pubsub_patterns": len(port.channels.audiences[NameKind.PATTERN]),
            "pubsubshard_channels": len(port.channels.audiences[NameKind.SHARD]),
            "acl_access_denied_auth": server.logins.wrong,
            "total_commands_processed": port.requests,
        },
    }


def info_text(info: Info, sections: Collection[str]) -> str:
    """Format the given *sections* of *info*, or all if none is given, as INFO does."""
    parts, is_all = [], not sections or bool({"all", "default", "everything"} & {*sections})
    for title, fields in info.items():
        if is_all or title.lower() in sections:
            lines = [f"# {title}", *(f"{name}:{value}" for name, value in fields.items())]
            parts.append("".join(f"{line}\r\n" for line in lines))
    return "\r\n".join(parts)


def welcome(caller: ConnectionState, role: Role) -> resp.Reply:
    """Return the reply to HELLO: this is Redis, as far as clients need to know."""
    return caller.encoding.mapping(
        {
            "server": resp.bulk("redis"),
            "version": resp.bulk(REDIS_VERSION),
            "proto": resp.integer(caller.encoding.version),
            "id": resp.integer(caller.number),
            "mode": resp.bulk("standalone"),
            "role": resp.bulk("master" if role.is_master else "replica"),
            "modules": resp.array([]),
        }
    )


def role_reply(role: Role) -> resp.Reply:
    """Return the reply to ROLE, with the link number as the replication offset."""
    if role.is_master:
        return resp.array([resp.bulk("master"), resp.integer(role.link), resp.array([])])
    master = role.master or NO_MASTER
    return resp.array(
        [
            resp.bulk("slave"),
            resp.bulk(master.host),
            resp.integer(master.port),
            resp.bulk("connected" if role.is_connected else "connect"),
            resp.integer(role.link),
        ]
    )


def replication(role: Role) -> dict[str, object]:
    """Return that section of INFO."""
    if role.is_master:
        return {"role": "master", "connected_slaves": 0, "master_repl_offset": role.link}
    master = role.master or NO_MASTER
    return {
        "role": "slave",
        "slave_read_only": 0,
        "master_host": master.host,
        "master_port": master.port,
        "master_link_status": "up" if role.is_connected else "down",
        "slave_repl_offset": role.link,
        "master_repl_offset": role.link,
    }


def _lease(replica: BaseReplicatedValue, role: Role) -> str:
    if replica.lease is not None:
        return "held"
    return "respected" if role.is_followed else "none"


def not_done(outcome: Refused | Unknown, *, with_code: bool = False) -> resp.Reply:
    """Return the error for a request that was refused, or whose outcome is unknown."""
    code = f":{outcome.code}" if with_code and outcome.code else ""
    if isinstance(outcome, Unknown):
        return resp.error(f"UNKNOWN{code} {outcome.reason}")
    if outcome.reason in contact.REASONS:
        return resp.error(f"CLUSTERDOWN not done: {outcome.reason}")
    return resp.error(f"REFUSED{code} {outcome.reason.removeprefix('REFUSED ')}")
