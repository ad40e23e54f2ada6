"""A joined store's views and schedules, and its isolation under pytest."""

import re
import time

import pytest
from tests.live.joined import SECRET, machine
from tests.live.test_join import BEGIN, STAY, alone

__all__ = ["machine"]

pytestmark = pytest.mark.live

AHEAD = """
import time
from multipaxos.system import clock

right = time.time_ns
time.time_ns = lambda: right() + 10**15
clock.wall_milliseconds = lambda: time.time_ns() // 10**6
"""
TESTS = """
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
    assert join("127.0.0.1:1", timeout_seconds=100).get("flags/a") == "on"
"""


def test_isolated_tests_never_reach_the_cluster_that_the_code_names(machine):
    """Nor do their subprocesses. If the plugin comes too late, no test runs."""
    peers = alone(machine)
    machine.start("-c", STAY, peers=peers).wait_for("count: 1")
    app = f"store = join({peers!r}, timeout_seconds=100); flags = Configuration(store, 'flags/')"
    files = {"app.py": BEGIN + app, "conftest.py": "import app", "test_app.py": TESTS}
    for name, text in (files | {"pytest.ini": "[pytest]\nmultipaxos_isolate = true"}).items():
        (machine.folder / name).write_text(text)
    (temporary := machine.folder / "temporary files").mkdir()

    tests = machine.start("-m", "pytest", "-n", "2", peers=peers, TMPDIR=str(temporary))
    assert "4 passed" in tests.finish()
    late = machine.start("-m", "pytest", "-p", "app")
    late.wait_for("join has run before the plugin")

    assert late.process.wait() == pytest.ExitCode.USAGE_ERROR
    assert "['starts']" in machine.start("-c", "import app; print(app.store.keys('*'))").finish()
    assert not [*temporary.glob("multipaxos-*")]


@pytest.mark.parametrize("begin", ["", "from gevent import monkey; monkey.patch_all()"])
def test_a_first_read_in_an_outage_finds_the_settings(machine, begin):
    """So does a forked worker. The load imports nothing, which could hang a child."""
    program = f"""
store = join(timeout_seconds=100)
modules = set(sys.modules)
flags = Configuration(store, "flags/", on_change=lambda *change: print("changed:", *change))
if child := os.fork():
    while not flags._preloader.loaded and not os.waitpid(child, os.WNOHANG)[0]:
        time.sleep(0.05)
    print("imported:", set(sys.modules) - modules)
    store.set("flags/colour", "red")
    signal.pause()
while not flags._preloader.loaded:
    time.sleep(0.05)
{begin}
while not (flags._preloader.loaded or [None])[0]:
    time.sleep(0.05)
server = int(open(*glob.glob(".multipaxos/localhost*.lock")).read().split()[0])
os.kill(server, signal.SIGSTOP)
print("read:", flags["colour"])
os.kill(server, signal.SIGCONT)
store.set("flags/colour", "blue")
time.sleep(999)
"""
    running = machine.start("-c", BEGIN + program, peers=alone(machine))

    running.wait_for("changed: colour blue")

    assert "read: red" in running.printed
    assert "colour red" not in running.printed
    assert "imported: set()" in running.printed


def test_threads_from_before_a_patch_do_not_sleep_in_gevent(machine):
    """A real thread that wakes in a greenlet while Python exits can crash the worker."""
    program = """
store = join(timeout_seconds=100)
flags, sleep, sleepers = Configuration(store, "flags/"), time.sleep, set()
time.sleep = lambda seconds: sleepers.add(sys._getframe(1).f_code.co_qualname) or sleep(seconds)
for colour in "red", "blue":
    store.set("flags/colour", colour)
    while (flags._preloader.loaded or [None])[0] != {"colour": colour}:
        sleep(0.05)
print("sleepers:", sleepers)
"""

    assert "sleepers: set()" in machine.start("-c", BEGIN + program, peers=alone(machine)).finish()


def test_a_replica_whose_server_shares_its_wrong_clock_does_not_stop_a_schedule(machine):
    """Its runs keep the time of the other servers. A job may stop its own schedule."""
    (machine.folder / "skewed").mkdir()
    (machine.folder / "skewed/sitecustomize.py").write_text(AHEAD)
    own, *others = entries = [f"127.0.0.1:{machine.port()}" for _ in range(3)]
    common = {"peers": " ".join(entries), "secret": SECRET}
    program = """
store = join(timeout_seconds=100)
store.get("key")
schedule = Schedule(store, key="job", every_seconds=0.1)
schedule.start(lambda due, token: (schedule.stop(), print("due:", due.timestamp(), "is the time")))
signal.pause()
"""
    for entry in others:
        machine.start("-c", STAY, **common, me=entry, state_dir=entry)
    skewed = machine.start("-c", BEGIN + program, **common, me=own, PYTHONPATH="skewed")

    skewed.wait_for("is the time")

    assert float(re.search(r"due: (\S+)", skewed.printed)[1]) <= time.time()
    assert "which are behind this clock" in skewed.printed


def test_a_coroutine_is_cancelled_when_its_lock_is_lost(machine):
    """Its run is repeated. A process that only watches the run stops at once."""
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
    assert "(2, 'done')" in machine.start("-c", BEGIN + program, peers=alone(machine)).finish()


def test_a_view_that_is_dropped_unread_leaves_no_thread(machine):
    """Nobody has to close it."""
    program = """
import _thread
store = join(timeout_seconds=100)
views = [Configuration(store, "flags/") for _ in range(5)]
while not all(view._preloader.loaded for view in views):
    time.sleep(0.05)
del views
while _thread._count() > 1:
    time.sleep(0.05)
print("only the supervisor is left")
"""
    machine.start("-c", BEGIN + program, peers=alone(machine)).wait_for("only the supervisor")


def test_a_run_that_python_s_exit_breaks_has_not_ended(machine):
    """A pool of threads takes no work while ``atexit`` waits for the job."""
    program = """
import atexit, threading
from concurrent.futures import ThreadPoolExecutor
schedule = Schedule(join(timeout_seconds=100), key="job", every_seconds=0.1)
has_begun = threading.Event()

def job(due, token):
    has_begun.set()
    schedule._shift.stopped.wait()
    ThreadPoolExecutor().submit(print)

schedule.start(job)
atexit.register(lambda: (schedule.stop(), print("outcome:", schedule.last_run().outcome)))
has_begun.wait()
"""
    assert "outcome: died" in machine.start("-c", BEGIN + program, peers=alone(machine)).finish()


def test_a_worker_that_gevent_is_about_to_patch_does_not_preload(machine):
    """A real thread that connects during the patch can hang the worker's first call."""
    program = """
from gevent import monkey
from multipaxos.recipes import loading
store = join(timeout_seconds=100)
store.set("flags/colour", "red")
flags, started = Configuration(store, "flags/"), []
loading.start_daemon = started.append
if os.fork():
    os.wait()
else:
    monkey.patch_all()
    print("threads:", len(started), flags["colour"])
"""

    assert "threads: 0 red" in machine.start("-c", BEGIN + program, peers=alone(machine)).finish()


def test_a_test_run_that_ends_during_a_turn_of_the_supervisor_leaves_no_folder(machine):
    """The turn would create the folder again, or make the server rescue its state."""
    program = """
import atexit, threading
from multipaxos.joining import directory, isolation

began, opened = threading.Event(), threading.Event()
atexit.register(lambda: opened.wait() and print("left:", glob.glob("multipaxos-*")))
isolation.Isolation().empty()
store, open_locks = join(), directory.Locks.open
(supervisor,) = isolation.supervisors.values()

def open_late(locks):
    began.set()
    while supervisor.serves(store):
        time.sleep(0.2)
    open_locks(locks)
    opened.set()

directory.Locks.open = open_late
began.wait()
"""

    assert "left: []" in machine.start("-c", BEGIN + program, TMPDIR=str(machine.folder)).finish()


@pytest.mark.parametrize(
    "end",
    [
        "start(); atexit.register(at_exit); runs.acquire()",
        "start(); atexit.register(in_thread, at_exit); runs.acquire()",
        "start(); threading.Thread(target=live_on).start()",
    ],
)
def test_a_process_begins_runs_until_its_atexit_handlers_begin(machine, end):
    """Nobody has stopped the schedule, and the program's handler runs before any of ours."""
    program = """
import atexit, threading
schedule = Schedule(join(timeout_seconds=100), key="job", every_seconds=0.05)
runs = threading.Semaphore(0)

def start():
    global shift
    schedule.start(lambda due, token: runs.release())
    shift = schedule._shift

def live_on():
    threading.main_thread().join()
    for _ in range(3):
        runs.acquire()
    atexit.register(at_exit)

def in_thread(work):
    try:
        (thread := threading.Thread(target=work)).start()
        thread.join()
    except RuntimeError:
        work()

def at_exit():
    shift.ended.wait()
    print("no more runs")
"""

    running = machine.start("-c", BEGIN + program + end, peers=alone(machine))

    assert "this process is exiting\nno more runs" in running.finish()


def test_a_thread_s_job_may_raise_any_exception(machine):
    """``asyncio.run`` can raise CancelledError, which is no ``Exception``."""
    program = """
def job(due, token):
    print("the job runs")
    raise asyncio.CancelledError

Schedule(join(timeout_seconds=100), key="job", every_seconds=0.05).start(job)
signal.pause()
"""

    machine.start("-c", BEGIN + program, peers=alone(machine)).wait_for("the job runs", times=2)


def test_schedules_share_one_reading_of_the_servers_clocks(machine):
    """Each reading takes new connections."""
    program = """
import threading
from multipaxos.client import servers_clock
servers_clock.FRESH_SECONDS = 1000
store, offset, readings = join(timeout_seconds=100), servers_clock._offset, []

async def counted(session):
    readings.append(await offset(session))
    return readings[-1]

servers_clock._offset = counted
everybody = threading.Barrier(21)
for key in range(20):
    Schedule(store, key=str(key), every_seconds=1).start(lambda due, token: everybody.wait())
everybody.wait()
print("readings:", len(readings), "in all")
"""

    assert "readings: 1 in" in machine.start("-c", BEGIN + program, peers=alone(machine)).finish()
