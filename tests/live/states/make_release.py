"""
Write the sample state and backup of a release: ``make_release.py 0.15.0 666d39ed``.

The release is unpacked from git. Its servers A, B and C are killed after the last write. In the
archives up to 0.14.0, B has stored its state in SQLite, and C as JSON.
"""

import os
import subprocess
import sys
import tarfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

PORTS = {"A": 18011, "B": 18012, "C": 18013}
PROGRAM = (sys.executable, "-c", "from multipaxos.cli import main; main()")
CONFIG = ("--config", "cluster.toml")


def write_values() -> None:
    client = redis.Redis(port=PORTS["A"], protocol=2)
    for _ in range(300):
        with suppress(redis.RedisError):
            client.set("text", "é")
            break
        time.sleep(0.2)
    client.set("binary", b"\xff\x00")
    client.set("expiring", "soon", ex=10**6)
    for number in range(200):
        client.set(f"key-{number}", f"{number:04}" * 1000)
    client.delete("key-7")
    for _ in range(3):
        client.incr("count")


def main(release: str, commit: str) -> None:
    here = Path(__file__).resolve().parent
    source = subprocess.check_output(["git", "archive", commit, "src"], cwd=here.parents[2])  # noqa: S607
    with TemporaryDirectory() as directory:
        os.chdir(directory)
        subprocess.run(["tar", "x"], input=source, check=True)  # noqa: S607
        os.environ["PYTHONPATH"] = "src"
        servers = (
            f'[servers.{uid}]\npeer = "127.0.0.1:{port + 100}"\nclient = "127.0.0.1:{port}"\n'
            for uid, port in PORTS.items()
        )
        Path("cluster.toml").write_text('cluster = "old"\n' + "".join(servers))
        with ExitStack() as stack:
            for uid in PORTS:
                options = ["--state-dir", "state", "--elect-master", "--quiet"]
                server = subprocess.Popen([*PROGRAM, "server", uid, *CONFIG, *options])
                stack.enter_context(server)
                stack.callback(server.kill)
            write_values()
            subprocess.run([*PROGRAM, "backup", "state/old.backup", *CONFIG], check=True)
        with tarfile.open(here / f"{release}.tar.xz", "w:xz") as archive:
            for path in sorted(Path("state").iterdir()):
                archive.add(path, path.name)


if __name__ == "__main__":
    main(*sys.argv[1:])
