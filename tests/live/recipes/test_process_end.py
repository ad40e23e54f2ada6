"""A process that ends takes no new job, and waits for its running jobs."""

import signal

import pytest
from tests.live.join_harness import WAIT_SECONDS_MAX, machine

__all__ = ["machine"]

pytestmark = pytest.mark.live

PREAMBLE = """
import asyncio, atexit, os, signal, sys, threading, time
from multipaxos import join, join_async
from multipaxos.recipes import *
from multipaxos.recipes.hosting.registry import REGISTRY

store = join(timeout_seconds=100)
has_begun = threading.Event()

def wait_until(condition):
    while not condition():
        time.sleep(0.02)

def run_until_exit(*_):
    has_begun.set()
    wait_until(lambda: REGISTRY.is_ending)
"""
STARTS = {
    "queue": "jobs = Queue(store, key='work'); jobs.put('a'); jobs.start(job)",
    "schedule": "Schedule(store, key='work', every_seconds=0.05).start(job)",
    "election": "Election(store, key='work').start(job)",
}
each_recipe = pytest.mark.parametrize("noun", STARTS)


def start(machine, program):
    return machine.start("-c", PREAMBLE + program, peers=f"localhost:{machine.free_port()}")


@each_recipe
def test_a_running_job_ends_while_the_pools_still_work(machine, noun):
    program = f"""
def job(*_):
    run_until_exit()
    wait_until(lambda: os.path.exists("finish"))
    from concurrent.futures import ProcessPoolExecutor
    with ProcessPoolExecutor(1) as processes:
        print("sum:", asyncio.run(asyncio.to_thread(abs, -1)) + processes.submit(abs, -2).result())

{STARTS[noun]}
has_begun.wait()
"""
    process = start(machine, program)

    process.wait_for(f"waits for the running job of the {noun} 'work'")
    process.process.terminate()
    (machine.folder / "finish").touch()

    assert process.finish().count("sum: 3") == 1


def test_the_waiting_items_stay_and_the_running_ones_are_done(machine):
    program = """
jobs = Queue(store, key="work")
for number in range(42):
    jobs.put(str(number))
both_run = threading.Barrier(3)
jobs.start(lambda item: (both_run.wait(), run_until_exit(), print("has run")), concurrency=2)
both_run.wait()
atexit.register(lambda: print("left:", len(jobs), jobs.take().text))
"""
    printed = start(machine, program).finish()

    assert (printed.count("has run"), "left: 40 2" in printed) == (2, True), printed


def test_an_election_sets_stopping_and_resigns(machine):
    program = """
election = Election(store, key="work")
election.start(lambda term, stopping: (has_begun.set(), stopping.wait(), print("has stopped")))
has_begun.wait()
atexit.register(lambda: print("leader:", election.leader()))
"""
    printed = start(machine, program).finish()

    assert printed.index("has stopped") < printed.index("leader: None")


@pytest.mark.parametrize("statement", ["start()", "threading.Timer(0.2, start).start()"])
def test_workers_go_on_while_the_programs_own_threads_serve(machine, statement):
    program = f"""
from concurrent.futures import ThreadPoolExecutor
idle_pool = ThreadPoolExecutor()
idle_pool.submit(int)
runs = threading.Semaphore(0)

def job(due, token):
    runs.release()
    if os.path.exists("last"):
        run_until_exit()
        print("the last job has ended")

def start():
    Schedule(store, key="work", every_seconds=0.05).start(job)

def serve():
    threading.main_thread().join()
    for _ in range(3):
        runs.acquire()
    open("last", "w").close()
    has_begun.wait()

threading.Thread(target=serve).start()
{statement}
"""
    assert "the last job has ended" in start(machine, program).finish()


@pytest.mark.parametrize(
    "statement", ["threading.Thread(target=serve).start()", "ThreadPoolExecutor().submit(serve)"]
)
def test_sigterm_still_ends_a_program_that_serves_from_threads(machine, statement):
    program = f"""
from concurrent.futures import ThreadPoolExecutor
Schedule(store, key="work", every_seconds=3600).start(print)

def serve():
    threading.main_thread().join()
    if threading.current_thread().name.startswith("ThreadPool"):
        wait_until(lambda: sys.modules["concurrent.futures.thread"]._shutdown)
    # Python misses a signal that comes just before the main thread blocks, until the next one.
    while True:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.1)

{statement}
"""
    process = start(machine, program)

    assert process.process.wait(WAIT_SECONDS_MAX) == -signal.SIGTERM


@pytest.mark.parametrize("handler", ["signal.default_int_handler", "print", "signal.SIG_IGN"])
def test_ctrl_c_ends_the_wait(machine, handler):
    program = f"""
signal.signal(signal.SIGINT, {handler})

def job(item):
    has_begun.set()
    threading.Event().wait()

{STARTS["queue"]}
has_begun.wait()
"""
    process = start(machine, program)
    process.wait_for("Ctrl-C ends the wait")

    process.interrupt()

    assert "KeyboardInterrupt" in process.printed


def test_an_idle_worker_does_not_keep_its_process_through_an_outage(machine):
    program = """
lonely = join([f"127.0.0.1:{port}" for port in sys.argv[1:]], me="127.0.0.1:1", directory="client",
              secret=40 * "s", timeout_seconds=9999)
Queue(lonely, key="queue").start(print)
Schedule(lonely, key="schedule", every_seconds=1).start(print)
Election(lonely, key="election").start(print)
"""
    preamble = PREAMBLE.replace("store = join(timeout_seconds=100)", "")

    assert "waits" not in machine.start("-c", preamble + program, str(machine.free_port())).finish()


@pytest.mark.sampled(every=5)
@each_recipe
@pytest.mark.parametrize(
    "last_statement, status", [("return", 0), ("sys.exit(3)", 3), ("raise OSError", 1)]
)
def test_a_child_that_a_job_forks_can_exit(machine, noun, last_statement, status):
    """The child has the threads of a view and of ``join``, which would keep it alive."""
    program = f"""
import multiprocessing
view = Configuration(store, "flags/", json=False)
view.get("loaded")

def job(*_):
    if has_begun.is_set():
        return
    child = multiprocessing.get_context("fork").Process(target=int)
    child.start()
    child.join()
    if not (pid := os.fork()):
        {last_statement}
    print("statuses:", child.exitcode, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    has_begun.set()

{STARTS[noun]}
has_begun.wait()
"""
    printed = start(machine, program).finish()

    assert f"statuses: 0 {status}" in printed
    assert "repeated" not in printed


ASYNC_PROGRAM = """
jobs = AsyncQueue(join_async(timeout_seconds=100), key="work", lease_seconds={lease_seconds})
same_jobs = Queue(store, key="work")

async def main():
    await jobs.put("a")
    jobs.start(job)
    await asyncio.to_thread(has_begun.wait)
"""


def test_the_end_of_a_loop_puts_a_coroutines_item_back_without_a_death(machine):
    program = """
async def job(item):
    has_begun.set()
    await asyncio.Event().wait()

asyncio.run(main())
claims = store.call("SMEMBERS", jobs.layout.claims)
print("claims:", claims, same_jobs.take(timeout_seconds=0).attempt)
"""
    printed = start(machine, ASYNC_PROGRAM.format(lease_seconds=3600) + program).finish()

    assert "has cancelled a job of the queue 'work': await stop() first" in printed
    assert printed.endswith("claims: () 1\n")


def test_a_loop_that_the_program_leaves_unfinished_runs_until_its_job_has_ended(machine):
    program = """
async def job(item):
    await asyncio.to_thread(run_until_exit)
    print("the job has ended")

asyncio.new_event_loop().run_until_complete(main())
atexit.register(lambda: print("left:", len(same_jobs)))
"""
    printed = start(machine, ASYNC_PROGRAM.format(lease_seconds=3600) + program).finish()

    assert printed.index("the job has ended") < printed.index("left: 0")


def test_the_end_of_a_loop_waits_for_a_plain_job_and_renews_its_lease(machine):
    program = """
def job(item):
    has_begun.set()
    wait_until(lambda: os.path.exists("finish"))
    valid_until = item.hold.valid_until
    wait_until(lambda: item.hold.valid_until > valid_until)

asyncio.run(main())
print("left:", len(same_jobs))
"""
    process = start(machine, ASYNC_PROGRAM.format(lease_seconds=10) + program)

    process.wait_for("waits for the running job of the queue 'work'")
    (machine.folder / "finish").touch()

    assert process.finish().endswith("left: 0\n")


@pytest.mark.release
def test_a_loop_may_end_at_any_step_of_a_busy_worker(machine):
    program = """
async def main(steps):
    has_run = asyncio.Event()

    async def job(item):
        has_run.set()

    jobs.start(job, concurrency=4)
    await has_run.wait()
    for _ in range(steps):
        await asyncio.sleep(0)

for number in range(600):
    same_jobs.put(str(number))
for steps in range(30):
    asyncio.run(main(steps))
print("has ended")
"""
    printed = start(machine, ASYNC_PROGRAM.format(lease_seconds=3600) + program).finish()

    assert printed.endswith("has ended\n")
