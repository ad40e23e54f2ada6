"""A server that runs out of memory exits with a clear message, instead of crashing in msgspec."""

import resource
import subprocess
import sys
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster

from multipaxos import connect
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.system.memory import OUT_OF_MEMORY

pytestmark = [
    pytest.mark.live,
    pytest.mark.usefixtures("forked"),  # Subprocesses are forked from a preloaded process.
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has prlimit"),
]


def test_a_server_out_of_memory_exits_cleanly_and_catches_up_after_a_restart(
    tmp_path: Path,
) -> None:
    cluster = LiveCluster(tmp_path, master=True, settings={})
    value = "x" * 500_000
    count = 0
    try:
        cluster.start("A", "B", "C", options=["--quiet"])
        cluster.wait_until_serving("A", "B", "C")
        limited_server = cluster.processes["C"]
        pages = int(Path(f"/proc/{limited_server.pid}/statm").read_text().split()[0])
        limit = pages * resource.getpagesize() + 40 * 2**20
        resource.prlimit(limited_server.pid, resource.RLIMIT_AS, (limit, limit))

        with connect(str(cluster.config.servers["A"].client), timeout_seconds=60) as store:
            while limited_server.exit_code is None and count < 500:
                count += 1
                store.set(f"key {count}", value)

        assert limited_server.exit_code == 1
        assert wait_until(
            lambda: OUT_OF_MEMORY in " ".join(limited_server.lines), seconds=WAIT_SECONDS_MAX
        )
        link = cluster.status("A")["link"]
        cluster.start("C", options=["--quiet"])
        cluster.wait_for_status("C", lambda status: status.get("link", 0) >= link)
        assert cluster.status("C")["value"] == f"{count} keys"  # A summary of the state.
    finally:
        cluster.close()


CODEC_PROGRAM = """
import resource
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.runtime.codec import decode_link, encode_link, encode_snapshot
from multipaxos.runtime.storage.backup_file import entry_lines

words = ("x" * 2**20,) * 100
link = Updates(updates=(Update(request_id=RequestID("c", 1), command=words, since=0),))
text = encode_link(link)
link = Updates(updates=link.updates)
pages = int(open("/proc/self/statm").read().split()[0])
resource.setrlimit(resource.RLIMIT_AS, (pages * resource.getpagesize() + 50 * 2**20,) * 2)
for work in (
    lambda: decode_link(text),
    lambda: encode_link(link),
    lambda: encode_snapshot(Snapshot(value=words)),
    lambda: entry_lines([("key", word) for word in words]),
):
    try:
        work()
    except MemoryError:
        print("refused")
"""


def test_the_codec_raises_memory_error_where_msgspec_would_crash() -> None:
    result = subprocess.run([sys.executable, "-c", CODEC_PROGRAM], capture_output=True, check=False)

    assert (result.returncode, result.stdout.split()) == (0, [b"refused"] * 4)
