"""Tests of ``multipaxos.join`` in typical applications, and of its server's lifecycle."""

import os
import signal
import socket
import sys
from pathlib import Path

import pytest
from tests.docs.documents import all_blocks
from tests.live.join_harness import SECRET, Host, http_post, machine, poll_until

__all__ = ["machine"]

pytestmark = pytest.mark.live

PROGRAM_PREAMBLE = """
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
COUNT_STARTS_PROGRAM = (
    PROGRAM_PREAMBLE
    + """
store = join(timeout_seconds=1)
name = os.urandom(8).hex()  # A repeated INCR could count this start twice.
until_it_works(lambda: store.call("SADD", "starts", name))
print("count:", until_it_works(lambda: store.call("SCARD", "starts")))
signal.pause()
"""
)
WSGI_APP = """
import os
from multipaxos import join
from multipaxos.recipes import Configuration, Counter

store = join(timeout_seconds=100)
settings = Configuration(store, prefix="settings/", json=False)

def application(request, respond):
    store.set("settings/colour", "red")
    settings.get("colour")
    body = str(store.call("INCR", "hits")).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


def single_peer_list(machine: Host) -> str:
    """Return the peer list of a one-server cluster on localhost."""
    return f"localhost:{machine.free_port()}"


@pytest.mark.parametrize("block", [it for it in all_blocks() if it.kind == "python join"])
def test_documented_programs_print_what_their_last_comment_says(machine, block):
    program = block.text.replace(
        '"localhost"', f'"{single_peer_list(machine)}", timeout_seconds=100'
    )

    printed = machine.start("-c", program).finish()

    assert printed.splitlines()[-1] == program.rpartition("# ")[2].strip()


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "options",
    ["", "--preload", "--worker-class=gevent", "--worker-class=gevent --preload"],
)
def test_gunicorn_serves_through_recycling_a_reload_and_a_kill(machine: Host, options: str) -> None:
    (machine.folder / "web.py").write_text(WSGI_APP)
    port = machine.free_port()
    arguments = ["-m", "gunicorn", "web", "--workers=3", "--max-requests=4", "--timeout=120"]
    web = machine.start(
        *arguments, f"--bind=127.0.0.1:{port}", *options.split(), peers=single_peer_list(machine)
    )
    web.wait_for("Booting worker", 3)

    def count(times: int) -> list[int]:
        # A worker that is being replaced may close a connection before it has read the request.
        return [int(poll_until(lambda: http_post(port, "/"))) for _ in range(times)]

    counts = count(12)
    web.process.send_signal(signal.SIGHUP)
    counts += count(6)
    machine.kill_server()
    counts += count(6)
    web.interrupt()

    assert counts == [*range(1, 25)]
    assert "multipaxos/" not in web.printed.replace(".multipaxos/", ""), web.printed
    poll_until(lambda: machine.server_pid() is None)


@pytest.mark.release
def test_a_child_that_is_forked_at_once_keeps_the_server_running(machine: Host) -> None:
    """The child must inherit no lock that would keep a new server from starting."""
    program = """
store = join(timeout_seconds=100)
if os.fork():
    os._exit(0)
while True:
    print("count:", store.call("INCR", "count"))
    time.sleep(0.1)
"""
    parent = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    poll_until(lambda: "count: 1" in parent.printed)

    first = machine.kill_server()
    before = parent.printed.count("count:")

    poll_until(lambda: parent.printed.count("count:") > before + 1)
    assert machine.server_pid() not in (None, first)


def test_the_threads_of_join_and_of_an_election_import_nothing(machine: Host) -> None:
    """A child forked during an import would inherit a half-imported module, and hang."""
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
    peers = single_peer_list(machine)

    for _ in ("starts the server", "finds it running"):
        process = machine.start("-c", program, peers=peers)
        process.wait_for(" .\n")
        assert "imported: [] ." in process.printed


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_the_processes_of_multiprocessing_share_a_store(machine: Host, method: str) -> None:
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

    assert (
        "[1, 2, 3, 4]" in machine.start("pool.py", method, peers=single_peer_list(machine)).finish()
    )


@pytest.mark.release
def test_rerunning_a_notebook_cell_keeps_the_data_and_may_change_the_secret(
    machine: Host,
) -> None:
    cell = """
store = join_async(secret=secret, timeout_seconds=100)
counts = ReplicatedDict(store, "dict/", type=int)

@store.atomic
def count():
    counts["n"] = counts.get("n", 0) + 1
    return counts["n"]

async def locked():
    async with AsyncLock(store, key="lock"):
        return await count()

print("count:", asyncio.run(locked()), asyncio.run(locked()))
"""
    program = PROGRAM_PREAMBLE + "".join(
        f"secret = {secret!r}{cell}" for secret in (SECRET, SECRET, SECRET[::-1])
    )

    printed = machine.start("-c", program, peers=single_peer_list(machine)).finish()

    assert printed.splitlines() == ["count: 1 2", "count: 3 4", "count: 5 6"]


@pytest.mark.release
def test_closing_the_last_store_ends_the_server(machine: Host) -> None:
    program = """
with join(timeout_seconds=100) as store:
    store.set("key", "value")
    print(open(*glob.glob(".multipaxos/localhost*.lock")).read().split()[0])
print("closed")
signal.pause()
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    process.wait_for("closed")

    def is_gone() -> bool:
        try:
            os.kill(int(process.printed.split()[0]), 0)
        except ProcessLookupError:
            return True
        return False

    poll_until(is_gone)
    assert process.process.poll() is None


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_the_server_inherits_no_terminal_or_pipes_and_exposes_no_secret(machine: Host) -> None:
    program = "import os; os.set_inheritable(os.pipe()[1], True)\n" + COUNT_STARTS_PROGRAM
    variables = {"NOTIFY_SOCKET": "notify.socket", "WATCHDOG_USEC": "1", "secret": SECRET}
    process = machine.start("-c", program, peers=single_peer_list(machine), **variables)
    process.wait_for("count: 1")
    pid = poll_until(machine.server_pid)
    server = Path("/proc", str(pid))

    assert os.getsid(pid) == pid
    assert not [
        fd
        for fd in (server / "fd").iterdir()
        if _symlink_target(fd) in _open_pipes(process.process.pid)
    ]
    assert not {"NOTIFY_SOCKET", "WATCHDOG_USEC"} & {
        variable.partition("=")[0] for variable in (server / "environ").read_text().split("\0")
    }
    for path in (server / "cmdline", machine.folder / ".multipaxos/server.log"):
        assert SECRET not in path.read_text()


def _symlink_target(link: Path) -> str:
    return os.path.realpath(link).rpartition("/")[2]


def _open_pipes(pid: int) -> set[str]:
    pipes = {
        target
        for fd in Path(f"/proc/{pid}/fd").iterdir()
        if (target := _symlink_target(fd))[:5] == "pipe:"
    }
    assert pipes
    return pipes


def test_an_import_does_not_wait_and_a_call_names_the_missing_replica(machine: Host) -> None:
    local_address, missing = (f"127.0.0.1:{machine.free_port()}" for _ in range(2))
    program = """
store = join(timeout_seconds=1)
settings = Configuration(store, prefix="settings/", json=False)
print("imported\\n", end="")  # One write, so that no warning can come in between.
until_it_works(lambda: settings.get("colour"))
"""
    process = machine.start(
        "-c", PROGRAM_PREAMBLE + program, peers=f"{local_address},{missing}", me=local_address
    )

    # "No memory" means no saved state, and "ip-1-" begins the server id derived from the address.
    process.wait_for("it has no memory yet, and is waiting for ip-1-")
    process.wait_for(f"{missing}: Connection refused")
    process.interrupt()

    before_the_import_ended, _ = process.printed.split("imported\n", 1)
    assert "is waiting" not in before_the_import_ended


@pytest.mark.release
@pytest.mark.parametrize("secret", ["", SECRET], ids=["own secrets", "the same secret"])
def test_two_projects_on_one_port_do_not_share_data(machine: Host, secret: str) -> None:
    peers = single_peer_list(machine)
    machine.start(
        "-c", COUNT_STARTS_PROGRAM, peers=peers, secret=secret, state_dir="first"
    ).wait_for("count: 1")

    second = machine.start(
        "-c", COUNT_STARTS_PROGRAM, peers=peers, secret=secret, state_dir="second"
    )
    second.wait_for("stops: cannot listen on UDP localhost")
    second.wait_for("has stopped: cannot listen on UDP localhost")
    second.kill()

    assert "count:" not in second.printed
    machine.start(
        "-c", COUNT_STARTS_PROGRAM, peers=single_peer_list(machine), state_dir="second"
    ).wait_for("count: 1")


def test_a_client_needs_the_secret(machine: Host) -> None:
    peers = single_peer_list(machine)
    machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers, secret=SECRET).wait_for("count: 1")
    shared_variables = {"peers": peers, "me": "extra"}

    wrong_secret_client = machine.start(
        "-c", COUNT_STARTS_PROGRAM, **shared_variables, secret=SECRET[::-1], state_dir="stranger"
    )
    client = machine.start(
        "-c", COUNT_STARTS_PROGRAM, **shared_variables, secret=SECRET, state_dir="client"
    )

    client.wait_for("count: 2")
    client.wait_for("this replica is only a client, because extra is not among")
    wrong_secret_client.wait_for("secrets differ")
    assert machine.server_pid("client") is None
    with socket.create_connection(("localhost", int(peers.partition(":")[2]))) as plaintext:
        plaintext.sendall(b"GET starts\r\n")
        assert b"TLS only" in plaintext.recv(100)


@pytest.mark.release
def test_a_deployment_replaces_the_server_once_the_old_process_has_gone(machine: Host) -> None:
    """The loop upgrades to a fake release 99.0, and then rolls back."""
    peers = single_peer_list(machine)
    fake_dist_info = machine.folder / "next/multipaxos-99.0.dist-info"
    fake_dist_info.mkdir(parents=True)
    (fake_dist_info / "METADATA").write_text("Name: multipaxos\nVersion: 99.0\n")
    status = "-m multipaxos status --json --config .multipaxos/cluster.toml".split()  # noqa: SIM905
    process = machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers)
    process.wait_for("count: 1")

    for count, path in ((2, str(fake_dist_info.parent)), (3, "")):
        old = process
        server = machine.server_pid()
        process = machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers, PYTHONPATH=path)
        process.wait_for(f"count: {count}")
        assert machine.server_pid() == server
        old.kill()
        poll_until(lambda: machine.server_pid() not in (None, server))  # noqa: B023
        output = poll_until(
            lambda: (run := machine.start(*status)).process.wait() == 0 and run.printed
        )

        assert ('"release": "99.0"' in output) == bool(path)
        # The state machine's version is pinned, so that a rollback stays possible.
        assert '"holds_version": true' in output


def test_a_damaged_state_is_reported_and_kept(machine: Host) -> None:
    peers = single_peer_list(machine)
    first = machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers)
    first.wait_for("count: 1")
    first.kill()
    machine.kill_server()
    (state,) = machine.folder.glob(".multipaxos/*.state")
    saved = state.read_bytes()
    state.write_bytes(b"damaged")

    second = machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers)
    second.wait_for(" stops: ", 2)
    second.wait_for("has stopped: ")

    assert str(state) in second.printed
    assert state.read_bytes() == b"damaged"
    state.write_bytes(saved)
    second.wait_for("count: 2")
