"""
Copy a million keys from Redis into three servers and back: ``python -m benchmarks.migration``.

Most are strings of 100 bytes, half of which expire; every twentieth is a small collection. They lie
in three databases. It needs Linux and redis-server.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.million import CONSOLE, UIDS, Connected, Million

from multipaxos.instruments.cli.processes import end_all, wait_until

FILL = """
local adds = {{'rpush', 'a', 'b', 'c'}, {'sadd', 'a', 'b', 'c'},
              {'hset', 'a', 1, 'b', 2, 'c', 3}, {'zadd', 1, 'a', 2, 'b', 3, 'c'}}
for n = 1, tonumber(ARGV[1]) do
  local key, add = string.format('key:%09d', n), adds[n / 20 % 4 + 1]
  redis.call('select', n % 3)
  if add then redis.call(add[1], key, unpack(add, 2))
  else redis.call('set', key, string.format('v%099d', n)) end
  if n % 2 == 1 then redis.call('expire', key, 86400 + n) end
end
"""


@contextmanager
def running_redis(directory: Path, port: int) -> Iterator[int]:
    """Run an empty Redis at *port*, and yield its process id."""
    words = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", ""]

    def answers() -> bool:
        with suppress(OSError):
            return bool(Connected(("127.0.0.1", port)).ask("PING"))
        return False

    with subprocess.Popen(words, stdout=subprocess.DEVNULL, cwd=directory) as process:  # noqa: S603
        try:
            wait_until(answers, seconds=30)
            yield process.pid
        finally:
            process.kill()


def processor_seconds(pid: int) -> float:
    """Return the processor time that a running process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def migrate(source: str, target: str, pids: Sequence[int]) -> None:
    """Run the command, and print what it has cost: itself, and the processes with these *pids*."""
    before, began = [*map(processor_seconds, pids)], time.monotonic()
    words = [sys.executable, "-m", "multipaxos", "migrate", source, target]
    _, status, own = os.wait4(os.posix_spawn(words[0], words, os.environ), 0)
    if status:
        raise SystemExit("the migration has failed")
    used = [own.ru_utime + own.ru_stime]
    used += [processor_seconds(pid) - then for pid, then in zip(pids, before, strict=True)]
    each = zip(("migrate", "Redis", *UIDS), used, strict=True)
    CONSOLE.print(
        f"{time.monotonic() - began:.0f} s in {own.ru_maxrss // 1024} MiB; {sum(used):.1f} s of "
        f"processor time: {', '.join(f'{name} {seconds:.1f}' for name, seconds in each)}"
    )


def main() -> None:
    """Measure, and print as it goes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=10**6, help="number of keys")
    parser.add_argument("--port", type=int, default=26_020, help="the first of ten ports")
    parser.set_defaults(python=sys.executable, storage="log")
    options = parser.parse_args()
    if shutil.which("redis-server") is None:
        parser.error("redis-server is missing: apt-get install redis-server")
    port = options.port + 9
    with (
        tempfile.TemporaryDirectory(prefix="migration-") as directory,
        running_redis(Path(directory), port) as pid,
    ):
        cluster, redis = Million(options, Path(directory)), Connected(("127.0.0.1", port))
        try:
            for uid in UIDS:
                cluster.start(uid)
            redis.ask("EVAL", FILL, "0", str(options.keys))
            cluster.master()
            pids = [pid, *(process.pid for process in cluster.processes.values())]
            ours = ",".join(f"{host}:{own}" for host, own in cluster.endpoints.values())
            migrate(f"127.0.0.1:{port}", ours, pids)
            redis.ask("FLUSHALL")
            migrate(ours, f"127.0.0.1:{port}", pids)
        finally:
            end_all(list(cluster.processes.values()))


if __name__ == "__main__":
    main()
