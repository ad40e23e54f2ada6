"""INFO: describes the server in Redis' terms. Fields that have no meaning here are left out."""

import os
import platform
import sys
from collections import Counter
from hashlib import sha1

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.commands.redis_commands import EVICTION_POLICY, REDIS_VERSION
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.info import Info, add_client_fields
from multipaxos.front_end.port.local_replies import NO_MASTER
from multipaxos.front_end.role import Role
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.keyspace.databases import key_counts
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.runtime.node.health.status import database_sizes
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.serving.waiters import ServerWaiters
from multipaxos.strategies.expiry import Expiring
from multipaxos.system.clock import wall_microseconds
from multipaxos.system.memory import memory_limit_bytes
from multipaxos.system.usage import process_usage


def build_info(server: Node, port: PortContext, waiters: ServerWaiters, role: Role) -> Info:
    """
    Return all sections of INFO for *server*.

    *port* is the state shared by its client connections, and *waiters* are its blocked clients.
    *role* says if it appears as master or replica, and ``role.link`` is its newest link's number.
    """
    replica = server.replica
    usage = process_usage()
    keys = key_counts(replica.snapshot.value)
    expires = replica.expiring_keys if isinstance(replica, Expiring) else Counter[int]()
    state_with_size = replica.snapshot.tally()
    state_bytes = state_with_size.bytes
    cluster_configuration = replica.snapshot.charter
    quota_bytes = MIB * quota_mib_of(cluster_configuration)
    blocking_keys, consumer_group_keys = waiters.count_keys()
    arch_bits = 64 if sys.maxsize > 2**32 else 32
    sections: Info = {
        "Server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": "standalone",
            "os": f"{platform.system()} {platform.release()} {platform.machine()}",
            "arch_bits": arch_bits,
            "process_id": os.getpid(),
            "tcp_port": server.config.server(server.uid).client.port,
            "server_time_usec": wall_microseconds(),
        },
        "Clients": {
            "total_blocking_keys": blocking_keys,
            "total_blocking_keys_on_nokey": consumer_group_keys,
        },
        "Memory": {
            # Python does not tell how much it has allocated, so all resident memory counts as used.
            **_size_fields(used_memory=usage.resident_bytes, used_memory_rss=usage.resident_bytes),
            "mem_fragmentation_ratio": "1.00",
            **_size_fields(
                used_memory_peak=usage.peak_bytes, total_system_memory=memory_limit_bytes()
            ),
            "used_memory_dataset": state_bytes,
            **_size_fields(maxmemory=server.requests.admission.limit_bytes()),
            "maxmemory_policy": EVICTION_POLICY,
            "number_of_cached_scripts": len(port.back_end.scripts.cache),
            "number_of_functions": 0,
            "number_of_libraries": 0,
        },
        "Persistence": {
            "loading": 0,
            "async_loading": 0,
            "rdb_bgsave_in_progress": 0,
            "aof_enabled": 1,
            "aof_rewrite_in_progress": 0,
            # This is always "ok", because a server stops if it cannot write to its disk.
            "aof_last_write_status": "ok",
        },
        "Stats": {},
        "Replication": _replication_section(role, replica.chain_id or ""),
        "CPU": {
            "used_cpu_sys": f"{usage.system_seconds:.6f}",
            "used_cpu_user": f"{usage.user_seconds:.6f}",
        },
        "Modules": {},
        "Cluster": {"cluster_enabled": 0},
        "Keyspace": {f"db{db}": f"keys={keys[db]},expires={expires[db]},avg_ttl=0" for db in keys},
        "Multipaxos": {
            "cluster": replica.membership.cluster,
            "uid": replica.uid,
            "chain": replica.chain_id or "",
            "state_machine": replica.machine.kind,
            "phase": server.phase,  # Of its life cycle, such as "serving" or "removed".
            "link": role.link,
            "last_write_link": server.change_log.last_write_link,  # For "multipaxos migrate".
            "master": replica.master or "",
            "lease": _lease_status(replica, server.role()),
            "queue_length": len(replica.queue),
            "quota_used_bytes": state_bytes,
            "quota_bytes": quota_bytes,
            **{f"database_{db}_bytes": size for db, size in database_sizes(replica).items()},
        },
    }
    return add_client_fields(sections, port)


def _size_fields(**sizes: int) -> dict[str, object]:
    """Return two INFO fields for each size: ``<name>`` in bytes, and ``<name>_human`` in MiB."""
    human_readable = {f"{name}_human": f"{size / MIB:.2f}M" for name, size in sizes.items()}
    return {**sizes, **human_readable}


def _replication_section(role: Role, chain_id: str) -> dict[str, object]:
    common_fields = {
        "connected_slaves": 0,
        "master_replid": sha1(chain_id.encode(), usedforsecurity=False).hexdigest(),
        "master_repl_offset": role.link,
    }
    if role.is_master:
        return {"role": "master", **common_fields}
    master = role.master or NO_MASTER
    connection_status = "up" if role.is_connected else "down"
    return {
        "role": "slave",
        "slave_read_only": 0,
        "master_host": master.host,
        "master_port": master.port,
        "master_link_status": connection_status,
        "slave_repl_offset": role.link,
        **common_fields,
    }


def _lease_status(replica: BaseReplicatedValue, role: Role) -> str:
    """Return "held" if this server has the master's lease, or "respected" if a peer has it."""
    if replica.lease is not None:
        return "held"
    return "respected" if role.master_has_lease else "none"
