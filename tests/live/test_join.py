"""``join`` in the programs that people write, and the life of its server."""

import os
import signal
import socket
import sys
from pathlib import Path

import pytest
from tests.docs.documents import all_blocks
from tests.live.joined import SECRET, Machine, machine, post, until

__all__ = ["machine"]

pytestmark = pytest.mark.live

BEGIN = """
import asyncio, glob, os, signal, sys, time
from multipaxos import *
from multipaxos.recipes import *

def until_it_works(call):
    while True:
        try:
            return call()
        except ClientError as error:
            print("error:", error)
"""
STAY = (
    BEGIN
    + """
store = join(timeout_seconds=1)
name = os.urandom(8).hex()  # A repeated INCR could count this start twice.
until_it_works(lambda: store.call("SADD", "starts", name))
print("count:", until_it_works(lambda: store.call("SCARD", "starts")))
signal.pause()
"""
)
WEB = """
import os
from multipaxos import join
from multipaxos.recipes import Configuration, Counter

store = join(timeout_seconds=100)
settings = Configuration(store, prefix="settings/")

def application(request, respond):
    store.set("settings/colour", "red")
    settings.get("colour")
    body = str(store.call("INCR", "hits")).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


def alone(machine: Machine) -> str:
    """Return the list of a private cluster."""
    return f"localhost:{machine.port()}"


@pytest.mark.parametrize("block", [it for it in all_blocks() if it.kind == "python join"])
def test_a_guide_s_program_prints_what_its_last_comment_says(machine, block):
    """Only the port differs, and the patience that a busy machine needs."""
    program = block.text.replace('"localhost"', f'"{alone(machine)}", timeout_seconds=100')

    printed = machine.start("-c", program).finish()

    assert printed.splitlines()[-1] == program.rpartition("# ")[2].strip()


@pytest.mark.parametrize(
    "options",
    ["", "--preload", "--worker-class=gevent", "--worker-class=gevent --preload"],
)
def test_gunicorn_serves_through_recycling_a_reload_and_a_kill(
    machine: Machine, options: str
) -> None:
    """Every request counts once. The server outlasts the workers, and ends after the last."""
    (machine.folder / "web.py").write_text(WEB)
    port = machine.port()
    words = ["-m", "gunicorn", "web", "--workers=3", "--max-requests=4", "--timeout=120"]
    web = machine.start(*words, f"--bind=127.0.0.1:{port}", *options.split(), peers=alone(machine))
    web.wait_for("Booting worker", 3)

    def count(times: int) -> list[int]:
        # A worker that is being replaced may close a connection before it has read the request.
        return [int(until(lambda: post(port, "/"))) for _ in range(times)]

    counted = count(12)
    web.process.send_signal(signal.SIGHUP)
    counted += count(6)
    machine.kill_server()
    counted += count(6)
    web.interrupt()

    assert counted == [*range(1, 25)]
    assert "multipaxos/" not in web.printed.replace(".multipaxos/", ""), web.printed
    until(lambda: machine.server() is None)


def test_a_child_that_is_forked_at_once_keeps_the_server_running(machine: Machine) -> None:
    """It has inherited no lock that would keep a new server from starting."""
    program = """
store = join(timeout_seconds=100)
if os.fork():
    os._exit(0)
while True:
    print("count:", store.call("INCR", "count"))
    time.sleep(0.1)
"""
    parent = machine.start("-c", BEGIN + program, peers=alone(machine))
    until(lambda: "count: 1" in parent.printed)

    first = machine.kill_server()
    before = parent.printed.count("count:")

    until(lambda: parent.printed.count("count:") > before + 1)
    assert machine.server() not in (None, first)


def test_the_threads_of_join_and_of_an_election_import_nothing(machine: Machine) -> None:
    """A child that is forked meanwhile would inherit half a module, and wait for the rest."""
    program = """
import _thread, signal, sys, threading
from multipaxos import join
from multipaxos.recipes import Election

def note(event, arguments, main=_thread.get_ident()):
    if event == "import" and _thread.get_ident() != main:
        imported.append(arguments[0])

imported = []
sys.addaudithook(note)
leads = threading.Event()
election = Election(join(timeout_seconds=100), key="leader")
election.start(lambda term, stopping: leads.set())
leads.wait()
election.stop()
print("imported:", imported, ".")
signal.pause()
"""
    peers = alone(machine)

    for _ in ("starts the server", "finds it running"):
        process = machine.start("-c", program, peers=peers)
        process.wait_for(" .\n")
        assert "imported: [] ." in process.printed


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_the_processes_of_multiprocessing_share_a_store(machine: Machine, method: str) -> None:
    """Whether they inherit the store, or import the program anew."""
    program = """
import multiprocessing, sys
from multipaxos import join

store = join(timeout_seconds=100)

def count(_):
    return store.call("INCR", "count")

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[1]).Pool(2) as pool:
        print(sorted(pool.map(count, range(4))))
"""
    (machine.folder / "pool.py").write_text(program)

    assert "[1, 2, 3, 4]" in machine.start("pool.py", method, peers=alone(machine)).finish()


def test_a_cell_that_runs_twice_keeps_its_server_and_may_change_the_secret(
    machine: Machine,
) -> None:
    """The asyncio store works in one event loop after another."""
    cell = """
store = join_async(secret=secret, timeout_seconds=100)
counts = ReplicatedDict(store, type=int)

@store.atomic
def count():
    counts["n"] = counts.get("n", 0) + 1
    return counts["n"]

async def locked():
    async with AsyncLock(store, key="lock"):
        return await count()

print("count:", asyncio.run(locked()), asyncio.run(locked()))
"""
    program = BEGIN + "".join(f"secret = {it!r}{cell}" for it in (SECRET, SECRET, SECRET[::-1]))

    printed = machine.start("-c", program, peers=alone(machine)).finish()

    assert printed.splitlines() == ["count: 1 2", "count: 3 4", "count: 5 6"]


def test_closing_the_last_store_ends_the_server(machine: Machine) -> None:
    """The program stays, and the server leaves no process behind."""
    program = """
with join(timeout_seconds=100) as store:
    store.set("key", "value")
    print(open(*glob.glob(".multipaxos/localhost*.lock")).read().split()[0])
print("closed")
signal.pause()
"""
    running = machine.start("-c", BEGIN + program, peers=alone(machine))
    running.wait_for("closed")

    def is_gone() -> bool:
        try:
            os.kill(int(running.printed.split()[0]), 0)
        except ProcessLookupError:
            return True
        return False

    until(is_gone)
    assert running.process.poll() is None


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_the_server_has_nothing_of_the_program(machine: Machine) -> None:
    """Neither its terminal, nor its pipes, nor its service manager; no secret is on show."""
    program = "import os; os.set_inheritable(os.pipe()[1], True)\n" + STAY
    variables = {"NOTIFY_SOCKET": "notify.socket", "WATCHDOG_USEC": "1", "secret": SECRET}
    running = machine.start("-c", program, peers=alone(machine), **variables)
    running.wait_for("count: 1")
    server = Path("/proc", str(pid := until(machine.server)))

    assert os.getsid(pid) == pid
    assert not [
        fd for fd in (server / "fd").iterdir() if _target(fd) in _pipes(running.process.pid)
    ]
    assert not {"NOTIFY_SOCKET", "WATCHDOG_USEC"} & {
        each.partition("=")[0] for each in (server / "environ").read_text().split("\0")
    }
    for shown in (server / "cmdline", machine.folder / ".multipaxos/server.log"):
        assert SECRET not in shown.read_text()


def _target(link: Path) -> str:
    return os.path.realpath(link).rpartition("/")[2]


def _pipes(pid: int) -> set[str]:
    pipes = {it for fd in Path(f"/proc/{pid}/fd").iterdir() if (it := _target(fd))[:5] == "pipe:"}
    assert pipes
    return pipes


def test_an_import_does_not_wait_and_a_call_names_the_missing_replica(machine: Machine) -> None:
    """Ctrl+C ends a program that waits for its cluster."""
    own, missing = (f"127.0.0.1:{machine.port()}" for _ in range(2))
    program = """
store = join(timeout_seconds=1)
settings = Configuration(store, prefix="settings/")
print("imported")
until_it_works(lambda: settings.get("colour"))
"""
    running = machine.start("-c", BEGIN + program, peers=f"{own},{missing}", me=own)

    running.wait_for("it has no memory yet, and is waiting for ip-1-")
    running.wait_for(f"{missing}: Connection refused")
    running.interrupt()

    assert running.printed.startswith("imported")


@pytest.mark.parametrize("secret", ["", SECRET], ids=["own secrets", "the same secret"])
def test_two_projects_on_one_port_do_not_share_data(machine: Machine, secret: str) -> None:
    """The second is told why, in its log and by its calls, and may then choose another port."""
    peers = alone(machine)
    machine.start("-c", STAY, peers=peers, secret=secret, state_dir="first").wait_for("count: 1")

    second = machine.start("-c", STAY, peers=peers, secret=secret, state_dir="second")
    second.wait_for("stops: cannot listen on UDP localhost")
    second.wait_for("has stopped: cannot listen on UDP localhost")
    second.kill()

    assert "count:" not in second.printed
    machine.start("-c", STAY, peers=alone(machine), state_dir="second").wait_for("count: 1")


def test_a_client_needs_the_secret(machine: Machine) -> None:
    """A replica that is not on the list says so, and starts no server."""
    peers = alone(machine)
    machine.start("-c", STAY, peers=peers, secret=SECRET).wait_for("count: 1")
    common = {"peers": peers, "me": "extra"}

    stranger = machine.start("-c", STAY, **common, secret=SECRET[::-1], state_dir="stranger")
    client = machine.start("-c", STAY, **common, secret=SECRET, state_dir="client")

    client.wait_for("count: 2")
    client.wait_for("this replica is only a client, because extra is not among")
    stranger.wait_for("secrets differ")
    assert machine.server("client") is None
    with socket.create_connection(("localhost", int(peers.partition(":")[2]))) as plain:
        plain.sendall(b"GET starts\r\n")
        assert b"TLS only" in plain.recv(100)


def test_a_deployment_replaces_the_server_once_the_old_process_has_gone(machine: Machine) -> None:
    """Here the new process has another release. The same holds for the way back."""
    peers, shadow = alone(machine), machine.folder / "next/multipaxos-99.0.dist-info"
    shadow.mkdir(parents=True)
    (shadow / "METADATA").write_text("Name: multipaxos\nVersion: 99.0\n")
    status = "-m multipaxos status --json --config .multipaxos/cluster.toml".split()  # noqa: SIM905
    running = machine.start("-c", STAY, peers=peers)
    running.wait_for("count: 1")

    for count, path in ((2, str(shadow.parent)), (3, "")):
        old, server = running, machine.server()
        running = machine.start("-c", STAY, peers=peers, PYTHONPATH=path)
        running.wait_for(f"count: {count}")
        assert machine.server() == server
        old.kill()
        until(lambda: machine.server() not in (None, server))  # noqa: B023
        said = until(lambda: (run := machine.start(*status)).process.wait() == 0 and run.printed)

        assert ('"release": "99.0"' in said) == bool(path)
        assert '"holds_version": true' in said


def test_a_damaged_state_is_reported_and_kept(machine: Machine) -> None:
    """The server is started again and again, and works once the state is back."""
    peers = alone(machine)
    first = machine.start("-c", STAY, peers=peers)
    first.wait_for("count: 1")
    first.kill()
    machine.kill_server()
    (state,) = machine.folder.glob(".multipaxos/*.state")
    saved = state.read_bytes()
    state.write_bytes(b"damaged")

    second = machine.start("-c", STAY, peers=peers)
    second.wait_for(" stops: ", 2)
    second.wait_for("has stopped: ")

    assert str(state) in second.printed
    assert state.read_bytes() == b"damaged"
    state.write_bytes(saved)
    second.wait_for("count: 2")
