"""The tools for learners and developers work with Python for Windows, run under Wine."""

import json
import os
import platform
import re
import shutil
import subprocess
from contextlib import ExitStack
from threading import Thread

import pytest
from tests.docs.documents import ROOT, blocks_in
from tests.live.join_harness import Host

from multipaxos.instruments.cli.server_harness import wait_until

TOOLS = ("wine", "micromamba", "ld", "ss")
CAN_RUN = platform.machine() == "x86_64" and all(map(shutil.which, TOOLS))
pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(not CAN_RUN, reason=f"it needs x86-64, and {', '.join(TOOLS)}"),
]

WINE = ROOT / "tools/wine.sh"
WAIT_SECONDS_MAX = 500
DEMO_ATTEMPTS = 4
UNIX_ONLY_COMMANDS = ("valkey", "bench", "lock", "restore")
EXIT_CODES = {
    "--version": 0,
    "--help": 0,
    "simulate --seed 1 --seconds 2 --trace run.jsonl": 0,
    "simulate --seed 1 --seconds 1 --storage log": 0,
    "simulate --runs 2 --jobs 2 --seconds 1": 0,
    "diagram run.jsonl": 0,
    "conform run.jsonl": 0,  # Checks a trace against the invariants.
    "explore --bug forgetful-acceptor": 1,  # The model checker finds an injected bug.
    "lab --save run.html run.jsonl": 0,  # Exports a trace with the browser UI.
    "practice start quorum": 0,
    "practice check quorum": 1,
    "example my-paxos": 0,
    "keygen key": 0,
    "keygen key --next --force": 0,
}
RUN_COMMANDS = """
import json, sys
from click.testing import CliRunner
from multipaxos import *
from multipaxos.cli import main
lines = [f"{name} --help" for name in main.list_commands(None)] + sys.argv[1:]
runs = {line: CliRunner().invoke(main, line, catch_exceptions=False) for line in lines}
print(json.dumps({line: [run.exit_code, run.output] for line, run in runs.items()}))
"""


class WineProcess:
    """A Windows Python process, whose output is collected in *printed*."""

    def __init__(self, folder, arguments, variables):
        self.process = subprocess.Popen(
            [WINE, "python", "-u", *arguments],
            cwd=folder,
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
        )
        self.printed = ""
        self._reader = Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                self.printed += line

    def wait_for(self, text):
        wait_until(
            lambda: text in self.printed or not self._reader.is_alive(), seconds=WAIT_SECONDS_MAX
        )
        assert text in self.printed

    def exit_code(self):
        self._reader.join(WAIT_SECONDS_MAX)
        assert not self._reader.is_alive(), self.printed
        return self.process.wait(WAIT_SECONDS_MAX)

    def finish(self):
        """Wait for a successful exit, and return the output."""
        assert self.exit_code() == 0, self.printed
        return self.printed

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()


class WindowsHost(Host):
    """Runs Windows programs in a folder."""

    def start(self, *arguments, **variables):
        self._stack.callback((program := WineProcess(self.folder, arguments, variables)).kill)
        return program

    def _kill_servers(self):
        """Leave the servers to Wine, because their lock files hold Windows process ids."""


@pytest.fixture(scope="module")
def wine():
    """Install the checkout, and end all of Wine's processes afterwards."""
    subprocess.run([WINE, "install"], check=True)
    yield
    subprocess.run([WINE, "stop"], check=True)


@pytest.fixture
def windows(wine, tmp_path):  # noqa: ARG001
    """Yield a machine whose folder has a space, and a letter that its code page lacks."""
    (folder := tmp_path / "Zoë's Ω files").mkdir()
    with ExitStack() as stack:
        yield WindowsHost(folder, stack)


def has_wine_kept_the_port(printed):
    """
    Return whether a server has *printed* that its port is taken, and only Wine has that port.

    Wine 8 sometimes never closes the UDP socket of a process that was killed while it used it.
    """
    port_match = re.search(r"cannot listen on UDP 127.0.0.1:(\d+)", " ".join(printed.split()))
    if port_match is None:
        return False
    command = ["ss", "--udp", "--all", "--numeric", "--processes", f"sport = :{port_match[1]}"]
    sockets = subprocess.check_output(command, text=True)
    return {*re.findall(r'"(.+?)",pid', sockets)} in ({"wineserver"}, {"wineserver64"})


def test_commands_work_or_say_which_systems_they_need(windows):
    runs = json.loads(windows.start("-c", RUN_COMMANDS, *EXIT_CODES).finish().splitlines()[-1])

    for line, (code, output) in runs.items():
        if line.split()[0] in UNIX_ONLY_COMMANDS:
            assert (code, "needs Linux or macOS" in output) == (2, True), output
        else:
            assert code == EXIT_CODES.get(line, 0), (line, output)
    assert 'Python für Ω\\python.exe" server.py A' in runs["example my-paxos"][1]


def test_arguments_are_not_expanded_and_output_is_utf_8(windows):
    """By default, click expands arguments on Windows, and a pipe has the system's code page."""
    printed = windows.start("-m", "multipaxos", "setup", "Ω $OS", "A=127.0.0.1").finish()

    assert r"Zoë''s Ω files\Ω $OS\cluster.toml'" in printed


def test_an_exercise_solution_that_never_terminates_is_stopped(windows):
    """Windows has neither resource limits nor a timer for processor time."""
    (windows.folder / "quorum.py").write_text("while True: pass\n")
    check = "from multipaxos.instruments.practice.sandbox import main; main()"

    windows.start("-c", check, "quorum").finish()

    assert "does not terminate" in (windows.folder / "verdict.json").read_text()


def test_a_rename_is_written_through(windows):
    """Wine cannot lose power, so the test records the flags that reach the system."""
    program = """
from pathlib import Path
from multipaxos.runtime.storage.file_system import REAL_FILES
from multipaxos.system import files

move = files._kernel.MoveFileExW
files._kernel.MoveFileExW = lambda old, new, flags: print(flags) or move(old, new, flags)
path = Path("Ω")
for content, replaces in ((b"first", False), (b"second", True), (b"third", False)):
    try:
        with files.atomic_file(path, replaces=replaces) as file:
            file.write(content)
    except FileExistsError:
        print("exists")
REAL_FILES.rename(path, Path("state"))
print(*(f"{path}:{path.read_text()}" for path in Path().iterdir()))
"""

    printed = windows.start("-c", program).finish()

    # MOVEFILE_WRITE_THROUGH is 8, and MOVEFILE_REPLACE_EXISTING is 1.
    assert printed.split() == ["8", "9", "8", "exists", "9", "state:second"]


def test_the_example_servers_reach_consensus(windows):
    for path in (ROOT / "example").glob("*.py"):
        (windows.folder / path.name).write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    port = str(windows.free_port())
    servers = [windows.start("server.py", uid, PAXOS_PORT=port) for uid in "AB"]
    for server in servers:
        server.wait_for("starting as a new server")

    windows.start("client.py", "A", "hello", PAXOS_PORT=port)

    for server in servers:
        server.wait_for("link 1 = 'hello'")


def test_the_demo_runs_to_its_end(windows):
    for _ in range(DEMO_ATTEMPTS):
        demo = windows.start("-m", "multipaxos", "demo")
        if demo.exit_code() == 0 or not has_wine_kept_the_port(demo.printed):
            break

    assert "steps were verified" in demo.finish()


def test_the_readme_program_and_redis_url_survive_a_server_kill(windows):
    """The program keeps the state file open during the restart, as a virus scanner would."""
    (program,) = (block.text for block in blocks_in("README.md") if block.kind == "python join")
    program = program.replace(
        '"localhost"', f'"localhost:{windows.free_port()}", timeout_seconds=300'
    )
    program += """
import glob, os, redis, time
from multipaxos import redis_url

client = redis.Redis.from_url(redis_url(store), socket_timeout=None)
client.set("bytes", b"\\r\\n\\x1a\\n")
(state,) = glob.glob(".multipaxos/*.state")
with open(state.replace(".state", ".lock")) as lock, open(state, "rb"):
    os.kill(int(lock.read().split()[0]), 9)
    while not os.path.exists(state + ".new"):
        time.sleep(0.05)
    time.sleep(0.5)
print(seats["7F"], client.get("bytes"))
"""
    printed = windows.start("-c", program).finish()

    assert "Ada Ada" in printed
    assert r"Ada b'\r\n\x1a\n'" in printed
    assert "stops" not in printed
    assert "open files" not in printed


def test_the_pytest_plugin_works(windows):
    """The writes are enough to replace the open state file with a checkpoint."""
    tests = """
import os
from multipaxos import join
from multipaxos.recipes import Schedule

def test_both_stores(multipaxos_store):
    multipaxos_store.timeout_seconds = 300
    assert multipaxos_store.increment("count") == 1
    store = join(timeout_seconds=300)
    for _ in range(40):
        store.set("large", os.urandom(2**18).hex())
    assert Schedule(store, key="job", cron="0 0 * * *", zone="Europe/Berlin").last_run() is None
"""
    (windows.folder / "test_it.py").write_text(tests)

    assert "1 passed" in windows.start("-m", "pytest", "--multipaxos-isolate").finish()


def test_grade_starts_a_quoted_path_whose_python_writes_utf_8(windows):
    """The path of this Python has spaces."""
    (windows.folder / "class/ann").mkdir(parents=True)
    server = "import sys; sys.exit(8 if sys.stderr.encoding == 'utf-8' else 1)"
    (windows.folder / "class/ann/server.py").write_text(server)
    program = """
import sys
from multipaxos.cli import main
command = f'"{sys.executable}" server.py'
main(["course", "grade", "class/ann", "--one", "--timeout", "60", "--command", command])
"""

    windows.start("-c", program).wait_for("exited with code 8")
