"""Recipes on a store from ``join``, and test isolation under pytest."""

import re
import sys
import time

import pytest
from tests.live.join_harness import SECRET, machine
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM, PROGRAM_PREAMBLE, single_peer_list

__all__ = ["machine"]

pytestmark = pytest.mark.live

CLOCK_AHEAD_PATCH = """
import time
from multipaxos.system import clock

right = time.time_ns
time.time_ns = lambda: right() + 10**15
clock.wall_milliseconds = lambda: time.time_ns() // 10**6
"""
SKEWED_PYTHON = """
import json, os, sys
sys.path += json.loads(os.environ["MULTIPAXOS_PYTHON_PATH"])
import sitecustomize
open("server-is-skewed", "w").close()
del sys.argv[: sys.argv.index("-c") + 1]
exec(sys.argv[0])
"""
USER_TEST_SOURCE = """
import os, subprocess, sys
import pytest
from app import Lock, Party, flags, join, store

party = Party(store, key="party", name="Ada")

@pytest.mark.parametrize("turn", range(4))
def test_all_is_empty(turn, monkeypatch):
    assert (store.keys("*"), dict(flags)) == ([], {})
    assert Lock(store, key="left behind", lease_seconds=999).acquire(timeout_seconds=0)
    assert party.join() and party.members() == ["Ada"]
    subprocess.run([sys.executable, "-c", "import app; app.store.set('flags/a', 'on')"], check=True)
    flags.refresh()
    assert flags["a"] == "on"
    monkeypatch.delenv("MULTIPAXOS_ISOLATED")
    assert join(timeout_seconds=100).get("flags/a") == "on"
"""


@pytest.mark.release
@pytest.mark.parametrize("setting", ["", "multipaxos_isolate = true"])
def test_isolated_tests_never_reach_the_cluster_that_the_code_names(machine, setting):
    peers = single_peer_list(machine)
    machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers).wait_for("count: 1")
    app = f"store = join({peers!r}, timeout_seconds=100)\n"
    app += "flags = Configuration(store, 'flags/', json=False)"
    files = {
        "app.py": PROGRAM_PREAMBLE + app,
        "conftest.py": "import app",
        "test_app.py": USER_TEST_SOURCE,
    }
    for name, text in (files | {"pytest.ini": f"[pytest]\n{setting}"}).items():
        (machine.folder / name).write_text(text)
    (temporary := machine.folder / "temporary files").mkdir()

    tests = machine.start("-m", "pytest", "-n", "2", peers=peers, TMPDIR=str(temporary))
    assert "4 passed" in tests.finish()
    late = machine.start("-m", "pytest", "-p", "app")
    late.wait_for("join has run before the plugin")

    assert late.process.wait() == pytest.ExitCode.USAGE_ERROR
    assert "['starts']" in machine.start("-c", "import app; print(app.store.keys('*'))").finish()
    assert not [*temporary.glob("multipaxos-*")]


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("patch_statement", ["", "from gevent import monkey; monkey.patch_all()"])
def test_a_first_configuration_read_during_an_outage_uses_preloaded_values(
    machine, patch_statement
):
    """The background fetch must import nothing: an import during a fork could hang the child."""
    program = f"""
store = join(timeout_seconds=100)
modules = set(sys.modules)
on_change = lambda *change: print("changed:", *change)
flags = Configuration(store, "flags/", json=False, on_change=on_change)
if child := os.fork():
    while not flags._preloader.loaded and not os.waitpid(child, os.WNOHANG)[0]:
        time.sleep(0.05)
    print("imported:", set(sys.modules) - modules)
    store.set("flags/colour", "red")
    signal.pause()
while not flags._preloader.loaded:
    time.sleep(0.05)
{patch_statement}
while not (flags._preloader.loaded or [None])[0]:
    time.sleep(0.05)
server = int(open(*glob.glob(".multipaxos/localhost*.lock")).read().split()[0])
os.kill(server, signal.SIGSTOP)
print("read:", flags["colour"])
os.kill(server, signal.SIGCONT)
store.set("flags/colour", "blue")
time.sleep(999)
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))

    process.wait_for("changed: colour blue")

    assert "read: red" in process.printed
    assert "colour red" not in process.printed
    assert "imported: set()" in process.printed


def test_threads_from_before_a_patch_do_not_sleep_in_gevent(machine):
    """A real thread that wakes in a greenlet while Python exits can crash the worker."""
    program = """
store = join(timeout_seconds=100)
flags, sleep, sleepers = Configuration(store, "flags/", json=False), time.sleep, set()
time.sleep = lambda seconds: sleepers.add(sys._getframe(1).f_code.co_qualname) or sleep(seconds)
for colour in "red", "blue":
    store.set("flags/colour", colour)
    while (flags._preloader.loaded or [None])[0] != {"colour": colour}:
        sleep(0.05)
print("sleepers:", sleepers)
"""

    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    assert "sleepers: set()" in process.finish()


def test_a_schedule_uses_cluster_time_if_one_hosts_clock_is_ahead(machine):
    (machine.folder / "skewed").mkdir()
    (machine.folder / "skewed/sitecustomize.py").write_text(CLOCK_AHEAD_PATCH)
    # The server skips sitecustomize, so it gets a Python that applies the patch instead.
    python = machine.folder / "skewed/python"
    python.write_text(f"#!{sys.executable} -S\n{SKEWED_PYTHON}")
    python.chmod(0o700)
    local_address, *others = addresses = [f"127.0.0.1:{machine.free_port()}" for _ in range(3)]
    shared_variables = {"peers": " ".join(addresses), "secret": SECRET}
    program = """
sys.executable = os.path.abspath("skewed/python")
store = join(timeout_seconds=100)
store.get("key")
schedule = Schedule(store, key="job", every_seconds=0.1)
schedule.start(lambda due, token: (schedule.stop(), print("due:", due.timestamp(), "is the time")))
signal.pause()
"""
    for address in others:
        machine.start("-c", COUNT_STARTS_PROGRAM, **shared_variables, me=address, state_dir=address)
    skewed = machine.start(
        "-c", PROGRAM_PREAMBLE + program, **shared_variables, me=local_address, PYTHONPATH="skewed"
    )

    skewed.wait_for("is the time")

    assert float(re.search(r"due: (\S+)", skewed.printed)[1]) <= time.time()
    assert (machine.folder / "server-is-skewed").exists()
    assert "which are behind this clock" in skewed.printed


def test_a_coroutine_is_cancelled_when_its_lock_is_lost(machine):
    """The key ``job#running`` is the lock. The job finishes at its second attempt."""
    program = """
store = join_async(timeout_seconds=100)
schedule, other = (AsyncSchedule(store, key="job", every_seconds=0.1) for _ in range(2))

async def main():
    runs, may_end = asyncio.Queue(), asyncio.Event()

    async def job(due, token):
        runs.put_nowait(due)
        await may_end.wait()

    schedule.start(job)
    due = await runs.get()
    await store.delete("job#running")
    assert await runs.get() == due
    other.start(job)
    for _ in range(5):
        assert (await other.last_run()).outcome == "running"
    await other.stop()
    may_end.set()
    await schedule.stop()
    print((await schedule.last_run())[2:])

asyncio.run(main())
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    assert "(2, 'done')" in process.finish()


def test_a_garbage_collected_unread_configuration_leaves_no_thread(machine):
    program = """
import _thread
store = join(timeout_seconds=100)
views = [Configuration(store, "flags/", json=False) for _ in range(5)]
while not all(view._preloader.loaded for view in views):
    time.sleep(0.05)
del views
while _thread._count() > 1:
    time.sleep(0.05)
print("only the supervisor is left")
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    process.wait_for("only the supervisor")


def test_a_worker_that_gevent_is_about_to_patch_does_not_preload(machine):
    """A real thread that connects during the patch can hang the worker's first call."""
    program = """
from gevent import monkey
from multipaxos.recipes.execution import prefix_loader
store = join(timeout_seconds=100)
store.set("flags/colour", "red")
flags, started = Configuration(store, "flags/", json=False), []
prefix_loader.start_daemon = started.append
if os.fork():
    os.wait()
else:
    monkey.patch_all()
    print("threads:", len(started), flags["colour"])
"""

    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    assert "threads: 0 red" in process.finish()


def test_exiting_during_a_supervisor_poll_leaves_no_temporary_directory(machine):
    """The poll could recreate the directory, or make the server save its deleted state again."""
    program = """
import atexit, threading
from multipaxos.joining import directory
from multipaxos.joining.application import isolated_cluster

began, opened = threading.Event(), threading.Event()
atexit.register(lambda: opened.wait() and print("left:", glob.glob("multipaxos-*")))
isolated_cluster.IsolatedTestCluster().reset()
store, open_locks = join(), directory.ByteLocks.open
(supervisor,) = isolated_cluster.supervisors.values()

def open_late(locks):
    began.set()
    while supervisor.owns_store(store):
        time.sleep(0.2)
    open_locks(locks)
    opened.set()

directory.ByteLocks.open = open_late
began.wait()
"""

    process = machine.start("-c", PROGRAM_PREAMBLE + program, TMPDIR=str(machine.folder))
    assert "left: []" in process.finish()


def test_a_threaded_schedule_continues_after_a_job_raises_base_exception(machine):
    """``asyncio.run`` can raise CancelledError, which is not an ``Exception``."""
    program = """
def job(due, token):
    print("the job runs")
    raise asyncio.CancelledError

Schedule(join(timeout_seconds=100), key="job", every_seconds=0.05).start(job)
signal.pause()
"""

    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    process.wait_for("the job runs", times=2)


def test_schedules_share_one_reading_of_the_servers_clocks(machine):
    """Each measurement of the clocks opens new connections."""
    program = """
import threading
from multipaxos.client.sessions import servers_clock
servers_clock.CACHE_SECONDS = 1000
store, offset, readings = join(timeout_seconds=100), servers_clock._measure_cluster_offset, []

async def counted(session):
    readings.append(await offset(session))
    return readings[-1]

servers_clock._measure_cluster_offset = counted
everybody = threading.Barrier(21)
for key in range(20):
    Schedule(store, key=str(key), every_seconds=1).start(lambda due, token: everybody.wait())
everybody.wait()
print("readings:", len(readings), "in all")
"""

    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    assert "readings: 1 in" in process.finish()
