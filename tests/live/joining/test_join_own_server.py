"""The stores of a follower's host use its server, leave it while it is frozen, and return."""

import json

import pytest
from tests.live.join_harness import SECRET, Host, machine

from multipaxos.joining.peer_list import parse_entry
from multipaxos.system import shared_memory

__all__ = ["machine"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(not shared_memory.is_supported(), reason="this system has no invitations"),
]

VOTER = """
import signal
from multipaxos import join
store = join(timeout_seconds=100)
store.set("up", "1")
status = store.status()
while not status["master"]:
    status = store.status()
print("the master is", status["master"], "and this is ready")
signal.pause()
"""
CALLER = """
import asyncio, os, signal, sys, time
from multipaxos import join, join_async
from multipaxos.stores.lazy_store import open_database

store = join(timeout_seconds=100)
async_store = join_async(timeout_seconds=100)
other_database = open_database(store, 3)
loop = asyncio.new_event_loop()
port, pid = int(os.environ["MULTIPAXOS_ME"].rpartition(":")[2]), int(sys.argv[1])
counts = {}

def write(each):
    count = each.increment(type(each).__name__)
    if each is async_store:
        count = loop.run_until_complete(count)
    assert count == counts.get(each, count - 1) + 1
    counts[each] = count
    return each._pool.idle[-1].server[1] == port

def write_until(uses_own_server, *stores):
    while any([write(each) != uses_own_server for each in stores]):
        time.sleep(0.01)

stores = store, async_store, other_database
for first in stores[:2]:
    write_until(True, *stores)
    os.kill(pid, signal.SIGSTOP)
    write_until(False, first, *stores)
    os.kill(pid, signal.SIGCONT)
os.kill(pid, signal.SIGKILL)
write_until(False, *stores)
if (child := os.fork()) == 0:
    write_until(True, store)
    print("the child has returned")
    os._exit(0)
os.waitpid(child, 0)  # The launch of the new server also leaves a child.
counts.clear()
write_until(True, *stores)
print("the parent has returned")
"""


def test_stores_follow_their_servers_invitation(machine: Host) -> None:
    entries = [f"127.0.0.1:{machine.free_port()}" for _ in range(3)]
    replicas = [
        {
            "peers": ",".join(entries),
            "me": entry,
            "secret": SECRET,
            "state_dir": f"replica-{number}",
            "settings": json.dumps({"lease_seconds": 3}),  # A busy machine keeps its master.
        }
        for number, entry in enumerate(entries)
    ]
    voters = [machine.start("-c", VOTER, **replica) for replica in replicas]
    for voter in voters:
        voter.wait_for("is ready")
    follower = next(
        replica
        for replica in replicas
        if f"master is {parse_entry(replica['me'], 'me').uid} " not in voters[-1].printed
    )
    pid = machine.server_pid(follower["state_dir"])

    printed = machine.start("-c", CALLER, str(pid), **follower).finish()

    assert "the child has returned" in printed
    assert "the parent has returned" in printed
