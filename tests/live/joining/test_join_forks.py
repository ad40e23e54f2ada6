"""Clients survive forks, even those that skip Python's at-fork hooks, as uWSGI's do by default."""

import shutil
import sys
from pathlib import Path

import pytest
from tests.live.join_harness import Host, http_post, machine, poll_until
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM, PROGRAM_PREAMBLE, single_peer_list

__all__ = ["machine"]

pytestmark = pytest.mark.live

UWSGI = shutil.which("uwsgi", path=Path(sys.executable).parent)
needs_uwsgi = pytest.mark.skipif(
    UWSGI is None, reason="uWSGI is missing: .venv/bin/python -m pip install uwsgi"
)
CONNECT_EXPRESSION = 'connect(".multipaxos/cluster.toml", timeout_seconds=100)'
WSGI_APP_TEMPLATE = """
from multipaxos import connect, join
from multipaxos.recipes import Election

store = %s
store.set("hits", "0")

def application(request, respond):
    if request["PATH_INFO"] == "/leader":
        body = (store.get("has led") or "").encode()
    else:
        body = str(store.call("INCR", "count")).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""
WSGI_APP_WITH_JOIN = (
    WSGI_APP_TEMPLATE % "join(timeout_seconds=100)"
    + """
election = Election(store, key="leader", lease_seconds=3)
election.start(lambda term, stopping: (store.set("has led", "yes"), stopping.wait()))
"""
)


def start_uwsgi(machine: Host, program, options, peers):
    """Start uWSGI with *options* in its ini file; return it and its port."""
    (machine.folder / "web.py").write_text(program)
    port = machine.free_port()
    lines = ["[uwsgi]", "module=web", "need-app=1", f"http-socket=127.0.0.1:{port}"]
    lines += [f"virtualenv={sys.prefix}", *options.split(), ""]
    (machine.folder / "web.ini").write_text("\n".join(lines))
    exec_program = "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"
    return machine.start("-c", exec_program, UWSGI, "--ini", "web.ini", peers=peers), port


@needs_uwsgi
@pytest.mark.parametrize(
    "options, required_option",
    [
        ("master=1", "--lazy-apps"),
        ("processes=2", "--lazy-apps"),
        ("master=1 py-call-uwsgi-fork-hooks=false", "--lazy-apps"),
        ("master=1 lazy-apps=1 import=no_threads", "--enable-threads"),
    ],
)
def test_join_names_the_option_that_uwsgi_needs(machine, options, required_option):
    # New releases of uWSGI always have threads. This is what older releases report by default.
    (machine.folder / "no_threads.py").write_text("import uwsgi; uwsgi.has_threads = 0")
    web, _ = start_uwsgi(machine, WSGI_APP_WITH_JOIN, options, single_peer_list(machine))

    web.wait_for(f"start it with {required_option}")

    assert not (machine.folder / ".multipaxos").exists()


@needs_uwsgi
@pytest.mark.parametrize(
    "options",
    ["", "master=1 processes=3 lazy-apps=1", "master=1 processes=3 py-call-uwsgi-fork-hooks=1"],
)
def test_writes_and_leader_election_work_under_uwsgi(machine, options):
    _, port = start_uwsgi(machine, WSGI_APP_WITH_JOIN, options, single_peer_list(machine))

    counts = [poll_until(lambda: http_post(port, "/")) for _ in range(5)]
    machine.kill_server()
    counts += [http_post(port, "/") for _ in range(5)]

    assert counts == [*map(str, range(1, 11))]
    assert poll_until(lambda: http_post(port, "/leader")) == "yes"


@needs_uwsgi
def test_connect_works_with_the_defaults_of_uwsgi(machine):
    """Each request gets a new worker, which inherits the client of uWSGI's master process."""
    peers = f"127.0.0.1:{machine.free_port()}"
    machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers).wait_for("count: 1")
    options = "master=1 processes=3 max-requests=1 min-worker-lifetime=0"
    _, port = start_uwsgi(machine, WSGI_APP_TEMPLATE % CONNECT_EXPRESSION, options, peers)

    assert [poll_until(lambda: http_post(port, "/")) for _ in range(6)] == [*"123456"]


def test_a_child_that_is_forked_in_c_shares_nothing_with_its_parent(machine):
    program = f"""
import ctypes
store = {CONNECT_EXPRESSION}
lock = Lock(store, key="lock", lease_seconds=1000)
lock.acquire()
counts = ReplicatedDict(store, "dict/", type=int)

@store.atomic
def count():
    counts["n"] = counts.get("n", 0) + 1
    return counts["n"]

def connections():
    return [session.backend.is_open() for session in store._pool.idle]

def in_child(act):
    if not (child := ctypes.PyDLL(None).fork()):
        print(act())
        os._exit(0)
    os.waitpid(child, 0)

sys.setswitchinterval(1000)  # No other thread may be asking for the interpreter at the fork.
for _ in range(2):
    in_child(lambda: store.call("INCR", "n"))
    in_child(lambda: store.call("INCR", "n", timeout_seconds=100))
    in_child(count)
in_child(lambda: lock.seconds_left > 0)
in_child(lambda: lock.acquire(timeout_seconds=0))
in_child(store.close)
print(all(connections()), count(), lock.seconds_left > 0)
"""
    peers = f"127.0.0.1:{machine.free_port()}"
    machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers).wait_for("count: 1")

    printed = machine.start("-c", PROGRAM_PREAMBLE + program).finish()

    assert printed.split() == [*"121342", "False", "False", "None", "True", "3", "True"]


FAILING_SCHEDULE = """
logging.getLogger("multipaxos").setLevel(logging.ERROR)
Schedule(join(), key="job", every_seconds=0.1).start(lambda due, token: 1 / 0)
"""


@pytest.mark.parametrize(
    "cause, stopped", [("join()", "1"), (FAILING_SCHEDULE, "0")], ids=["join", "a recipe"]
)
def test_a_fork_waits_for_a_line_that_is_being_logged(machine, cause, stopped):
    """A worker of Celery would inherit the locked stderr, and hang when its first task prints."""
    program = f"""
import io, logging, threading

writing = threading.Event()
forking = threading.Event()
stream_lock = threading.Lock()

class Stream(io.StringIO):
    def write(self, text):
        with stream_lock:
            writing.set()
            forking.wait()

logging.basicConfig(stream=Stream())
{cause}
writing.wait()
os.register_at_fork(before=forking.set)
if os.fork() == 0:
    os._exit(stream_lock.locked())
print("the child's status:", os.wait()[1])
"""

    # MULTIPAXOS_STOPPED keeps `join` from starting a server.
    printed = machine.start(
        "-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine), stopped=stopped
    ).finish()

    assert "the child's status: 0" in printed
