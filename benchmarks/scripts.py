"""
Whether locks and the master outlast long scripts: ``python benchmarks/scripts.py``.

A follower's client drains queues in the ways of huey and Dramatiq, while other clients read, write
and hold locks. The exit code is 1 if a lock lapses, or if the master changes.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any
from uuid import uuid4

from redis import Redis
from rich.console import Console

from multipaxos import connect
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import (
    ServerProcess,
    loopback_servers,
    terminate_all,
    write_config,
)
from multipaxos.recipes import Lock

TAKE_DUE = """
local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
if redis.call('zremrangebyscore', KEYS[1], '-inf', ARGV[1]) == #due then return due end
"""
REQUEUE = """
for _, id in ipairs(#ARGV > 0 and ARGV or redis.call('smembers', KEYS[1])) do
  if (#ARGV == 0 or redis.call('srem', KEYS[1], id) > 0) and redis.call('hexists', KEYS[2], id) > 0
  then redis.call('rpush', KEYS[3], id) end
end
redis.call('del', KEYS[1])
return redis.call('llen', KEYS[3])
"""
RENEW = """
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('expire', KEYS[1], 600) end
"""
LOAD_BATCH_SIZE = 1000

CONSOLE = Console(file=sys.stdout, highlight=False, soft_wrap=True)


def drain(name: str, ports: Sequence[int], count: int, *call: Any) -> None:
    """Run the script in *call* at a follower to move *count* elements, and time other clients."""
    ports = sorted(ports, key=lambda port: Redis(port=port).role()[0] != b"master")
    master: Any = Redis(port=ports[0], socket_timeout=None)

    def longest_wait(*command: str) -> float:
        longest = 0.0
        while wait([running], timeout=0.05).not_done:
            sent_at = time.monotonic()
            master.execute_command(*command)
            longest = max(longest, time.monotonic() - sent_at)
        return longest

    master.set("lock", "mine", ex=600)
    with (
        connect(f"127.0.0.1:{ports[2]}") as store,
        Lock(store, key="recipe"),  # It raises LockLostError if it lapses.
        ThreadPoolExecutor(3) as pool,
        Redis(port=ports[1], socket_timeout=None) as client,
    ):
        began = time.monotonic()
        running: Any = pool.submit(client.eval, *call)
        read = pool.submit(longest_wait, "GET", "ready")
        renewal = pool.submit(longest_wait, "EVAL", RENEW, "1", "lock", "mine")
        write = longest_wait("INCR", "unrelated")
    moved = running.result()
    if count != (len(moved) if isinstance(moved, list) else moved):
        sys.exit(f"{name}: not all elements were moved.")
    seconds = time.monotonic() - began
    CONSOLE.print(
        f"{name}: {seconds:.1f} s; reads waited up to {read.result():.2f} s, a lock's renewals "
        f"{renewal.result():.2f} s, and other writes {write:.2f} s"
    )
    if master.role()[0] != b"master":
        sys.exit(f"{name}: the master has changed.")


def drain_backlogs(ports: Sequence[int], count: int) -> None:
    """Print how long it takes to pop *count* due tasks, and to requeue *count* messages."""
    client = Redis(port=ports[0], socket_timeout=None)
    ids = [uuid4().hex for _ in range(count)]
    in_order = sorted(ids)  # That loads much faster.
    for first in range(0, count, LOAD_BATCH_SIZE):
        batch = in_order[first : first + LOAD_BATCH_SIZE]
        client.zadd("schedule", {task_id.ljust(200, "t"): 1 for task_id in batch})
        client.zadd("schedule", {task_id.ljust(200, "u"): 2 for task_id in batch})
        client.hset("messages", mapping=dict.fromkeys(batch, "message"))
        client.sadd("dead", *batch)
        client.sadd("stopping", *batch)
    drain("due tasks, half of a schedule", ports, count, TAKE_DUE, 1, "schedule", 1)
    drain("a dead worker's messages", ports, count, REQUEUE, 3, "dead", "messages", "a")
    drain("a stopping worker's", ports, count, REQUEUE, 3, "stopping", "messages", "b", *ids)


def main() -> None:
    """Start three servers, and drain the backlogs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--backlog", type=int, default=100_000, help="default: 100000 elements")
    options = parser.parse_args()
    servers = loopback_servers("ABC")
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "cluster.toml")
        write_config(config, Config(cluster="scripts", servers=servers))
        arguments = ["--config", str(config), "--state-dir", directory, "--elect-master", "--quiet"]
        processes = [ServerProcess(uid, arguments) for uid in servers]
        try:
            for server in servers.values():
                with connect(str(server.client), timeout_seconds=60) as store:
                    store.set("ready", "yes")
            ports = [server.client.port for server in servers.values()]
            drain_backlogs(ports, options.backlog)
        finally:
            terminate_all(processes)


if __name__ == "__main__":
    main()
