"""The backend of Django's tasks. On an older Django, CI's part "newest-python" runs these tests."""

import re
import signal

import django
import pytest
from tests.live.django.project import DjangoProject
from tests.live.join_harness import poll_until
from tests.live.joining.test_join_guide import check_django_project
from tests.live.releases.test_stored_jobs import run_on_stored_jobs

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(django.VERSION < (6, 0), reason="django.tasks needs Django 6.0"),
]

TASKS = """
import asyncio, os, signal, threading, time
from django.contrib.auth.models import Group
from django.db import connection
from django.db.backends.signals import connection_created
from multipaxos.recipes import GiveUp, Retry

@task
def add(first, second=0):
    return first + second

@task(takes_context=True)
async def describe(context):
    await asyncio.sleep(0)
    return context.attempt, context.task_result.id, context.task_result.status

@task(takes_context=True)
def flaky(context, failures):
    if context.attempt <= failures:
        raise OSError(f"trouble {context.attempt}")
    return context.attempt

@task(takes_context=True)
def refresh(context):
    context.task_result.refresh()
    return context.attempt, context.task_result.status

@task(takes_context=True)
def steer(context):
    raise Retry(seconds=0) if context.attempt < 4 else GiveUp("never")

@task
async def hang():
    await asyncio.Event().wait()

@task
def wait_for(name):
    print(f"waits for {name} in {os.getpid()}.", flush=True)
    while not os.path.exists(name):
        time.sleep(0.05)
    print(f"has found {name}", flush=True)

@task(takes_context=True)
def die(context, deaths):
    if context.attempt <= deaths:
        os.kill(os.getpid(), signal.SIGKILL)
    return context.attempt

@task
def group_names():
    return [group.name for group in Group.objects.all()]

@task
def unfit(kind):
    return {"set": {1}, "long": "x" * 2**20}[kind]

@task
def interrupt():
    signal.raise_signal(signal.SIGINT)

@task
def chain():
    add.enqueue(1)
"""
HELPERS = """
from dataclasses import replace
from datetime import timedelta
from django.contrib.auth.models import Group
from django.db import transaction
from django.tasks import default_task_backend as backend, signals, task_backends
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.utils import timezone
from hall.shared import Booking, seats
from hall.tasks import *
from multipaxos.django.scheduling import jobs
from multipaxos.django import options
from multipaxos.recipes.hosting.registry import REGISTRY
from multipaxos.django.tasking import queue as queue_module
from multipaxos.django.tasking.history import Attempt
from multipaxos.recipes.queueing import outcomes
from multipaxos.recipes.queueing.inspection import QueueInspector

queue = queue_module.task_queue(options.task_queues()[0])
queue._limits = replace(queue._limits, retry_seconds=0)
inspector = QueueInspector(store, queue.key)
heard = []

def listen():
    for name in ("enqueued", "started", "finished"):
        def note(sender, task_result, name=name, **_):
            stored = backend.get_result(task_result.id)
            heard.append((name, sender.__name__, task_result.status, stored.status))
        getattr(signals, f"task_{name}").connect(note, weak=False)

def start_workers():
    jobs.start_all(options.task_queues())

def ended(result):
    wait_until(lambda: result.refresh() or result.is_finished)
    return result

def seconds_to_live(result):
    return store.call("TTL", queue.layout.history(result.id))
"""
SHORT_LEASES = """
from functools import partialmethod
from multipaxos.recipes import Queue
Queue.__init__ = partialmethod(Queue.__init__, lease_seconds=1)
"""


class TasksProject(DjangoProject):
    def __init__(self, machine):
        super().__init__(machine, uses_celery=False)
        self.append("hall/tasks.py", TASKS)
        (machine.folder / "hall/schedules.py").unlink()

    def set_entry(self, **entry):
        self.configure(f"TASKS['default'] |= {entry!r}")

    def run(self, source):
        return self.run_script(HELPERS + source)

    def start_worker(self, options=""):
        worker = self.start(f"python manage.py runschedules {options}", peers=self.peers)
        worker.wait_for("Running the queues")
        return worker

    def create_file(self, name):
        (self.machine.folder / name).touch()


@pytest.fixture
def project(machine):
    return TasksProject(machine)


def test_the_guides_project_sends_its_tickets_from_the_web_server(machine):
    check_django_project(machine, uses_celery=False)


def test_the_tasks_and_results_of_release_0_15_open(machine):
    program = """
import json, django
django.setup()
from django.tasks import default_task_backend as backend
from multipaxos.django import stores

stores.TIMEOUT_SECONDS = 100
results = {name: backend.get_result(id) for name, id in json.load(open("ids.json")).items()}
successful, claimed, waiting, delayed = map(
    results.pop, ["successful", "claimed", "waiting", "delayed"]
)
assert (successful.status, successful.return_value) == ("SUCCESSFUL", 3)
assert len(results) == 9
for path, result in results.items():
    assert result.status == "FAILED"
    assert result.errors[0].exception_class.__name__ == path.rpartition(".")[2]

while not claimed.is_finished:
    backend.run_queued()
    for result in (claimed, waiting, delayed):
        result.refresh()
    time.sleep(0.1)
assert (claimed.return_value, waiting.return_value, delayed.status) == ("survived", 7, "READY")
"""
    run_on_stored_jobs(machine, program, DJANGO_SETTINGS_MODULE="old_settings")


# ---------------------------------------------------------------------------------------- features


def test_a_short_task_needs_no_request_of_its_own(project):
    project.run("""
result = add.enqueue(1)
commands = []
call = store.call
store.call = lambda *command: commands.append(command[0]) or call(*command)

backend.run_queued()

assert not commands and (ended(result).return_value, result.attempts) == (1, 1)
""")


def test_a_late_beginning_does_not_undo_an_end_and_nothing_undoes_a_success(project):
    project.run("""
failed, done = flaky.enqueue(1), add.enqueue(1)
backend.run_queued()
beginning = store.call("LINDEX", queue.layout.history(failed.id), 1)
second_run = Attempt(token=2**60, status="FAILED", worker_id="other", ended_at=time.time())

store.call("RPUSH", queue.layout.history(failed.id), beginning)
store.call("RPUSH", queue.layout.history(done.id), second_run.serialized)

assert (ended(failed).status, failed.attempts, len(failed.errors)) == ("FAILED", 1, 1)
assert ended(done).return_value == 1
""")


def test_a_task_sees_its_attempt_in_the_stored_result(project):
    project.run("""
refresh.enqueue()
assert backend.run_queued()[0].return_value == [1, "RUNNING"]
""")


def test_priorities_unique_texts_and_cancelling(project):
    project.set_entry(OPTIONS={"RESULT_SECONDS": 7200})

    project.run("""
once = add.using(unique="u")
low, first, cancelled = add.using(priority=-1).enqueue(1), once.enqueue(2), add.enqueue(3)
assert once.enqueue(4) == first and store.atomic(lambda: once.enqueue(5).id)() == first.id
with transaction.atomic():
    absorbed = once.enqueue(6)
high, other = add.using(priority=100).enqueue(7), add.using(unique="v").enqueue(8)
assert asyncio.run(backend.acancel(cancelled.id)) and backend.cancel(add.using(unique="v"))

assert [result.return_value for result in backend.run_queued()] == [7, 2, 1]
assert (add.get_result(high.id).task.priority, add.get_result(first.id).task) == (100, once)
assert not any(map(backend.cancel, [cancelled, first, once, "x"]))
for result, reason in [(cancelled, "cancelled"), (other, "cancelled"), (absorbed, first.id)]:
    (error,) = ended(result).errors
    assert (result.status, error.exception_class.__name__) == ("FAILED", "CancelledError")
    assert reason in error.traceback
assert {round(seconds_to_live(each) / 3600) for each in (low, cancelled, absorbed)} == {2}
""")


def test_a_task_steers_its_retries(project):
    project.set_entry(OPTIONS={"ATTEMPTS": 2})

    project.run("""
result = steer.enqueue()
backend.run_queued()
assert (ended(result).status, result.attempts) == ("FAILED", 4)
assert [error.exception_class for error in result.errors] == [GiveUp]
""")


def test_a_task_fails_at_the_time_limit_and_the_next_one_runs(project):
    project.set_entry(OPTIONS={"TIME_LIMIT_SECONDS": 1})

    project.run("""
listen()
results = wait_for.enqueue("never"), hang.enqueue(), add.enqueue(1)
start_workers()

assert [ended(result).status for result in results] == ["FAILED", "FAILED", "SUCCESSFUL"]
for result, name in zip(results, ["wait_for", "hang"]):
    (error,) = result.errors
    assert error.exception_class is TimeoutError and f"in {name}" in error.traceback
wait_until(lambda: [name for name, *_ in heard].count("finished") == 3)
""")


def test_the_result_of_a_task_that_cannot_be_imported_does_not_exist(project):
    project.run("""
import hall.tasks
result = add.enqueue(1)
del hall.tasks.add
with raises(TaskResultDoesNotExist, "is unknown"):
    backend.get_result(result.id)
""")


def test_a_result_follows_its_task_and_each_step_is_signalled(project):
    project.run("""
listen()
result = wait_for.enqueue("go")
assert backend.get_result(result.id) == result
assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)

start_workers()
wait_until(lambda: len(heard) == 2)
result.refresh()
assert (result.status, result.attempts, result.finished_at) == ("RUNNING", 1, None)
open("go", "w").close()
REGISTRY.end()

assert ended(result).started_at == result.last_attempted_at and result.finished_at.tzinfo
assert heard == [
    ("enqueued", "TaskBackend", "READY", "READY"),
    ("started", "TaskBackend", "RUNNING", "RUNNING"),
    ("finished", "TaskBackend", "SUCCESSFUL", "SUCCESSFUL"),
], heard
for wrong_id in ("1", "", "../x", "9" * 100_000, None):
    with raises(TaskResultDoesNotExist, ""):
        backend.get_result(wrong_id)
""")


def test_arguments_async_tasks_and_the_context(project):
    project.run("""
start_workers()
signals.task_started.connect(lambda **_: 1 / 0, weak=False)

assert ended(add.enqueue((1, None), second=[b"x"])).return_value == [1, None, "x"]
result = ended(asyncio.run(describe.aenqueue()))
assert result.return_value == [1, result.id, "RUNNING"]
assert asyncio.run(describe.aget_result(result.id)) == result
""")


def test_run_after_delays_a_task_and_queue_name_chooses_its_queue(project):
    project.set_entry(QUEUES=["default", "mails"])

    project.run("""
tomorrow = timezone.now() + timedelta(days=1)
late = add.using(run_after=tomorrow).enqueue(1)
soon = add.using(run_after=timezone.now() + timedelta(seconds=0.2), queue_name="mails").enqueue(2)
past = add.using(run_after=tomorrow - timedelta(days=2)).enqueue(3)
assert store.keys("django-tasks/default/mails/#history/*")[0].endswith(soon.id)

start_workers()

assert ended(past).return_value == 3
assert ended(soon).started_at >= soon.task.run_after
assert add.get_result(soon.id).task == soon.task
assert add.get_result(late.id) == late and seconds_to_live(late) == -1
""")


def test_what_no_worker_could_run_is_refused(project):
    project.run("""
def plain():
    pass

for enqueue, error, text in [
    (lambda: add.using(priority=101), InvalidTask, "priority"),
    (lambda: add.using(queue_name="other"), InvalidTask, "not valid"),
    (lambda: add.enqueue({1}), TypeError, "Unsupported type"),
    (task(plain).enqueue, InvalidTask, "No worker could import"),
]:
    with raises(error, text):
        enqueue()
assert not store.keys("django-tasks*")
""")


@pytest.mark.parametrize(
    "entry, problem",
    [
        ({"QUEUES": []}, "must name each queue"),
        ({"QUEUES": "default"}, "must name each queue"),
        ({"OPTIONS": {"ATTEMPTS": 0}}, "whole numbers from 1 up"),
        ({"OPTIONS": {"RETRIES": 1}}, "must be a dict like"),
    ],
)
def test_an_empty_list_of_queues_and_wrong_options_are_refused(project, entry, problem):
    (project.machine.folder / "hall/urls.py").write_text("urlpatterns = []")
    project.set_entry(**entry)

    assert problem in project.run_failing("python manage.py check").partition("E010")[2]


def test_enqueue_also_refuses_an_empty_list_of_queues(project):
    project.set_entry(QUEUES=[])

    project.run_script("""
from hall.tasks import add
with raises(django.core.exceptions.ImproperlyConfigured, "must name each queue"):
    add.enqueue(1)
""")


# ------------------------------------------------------------------------------------ transactions


def test_enqueue_is_committed_with_an_atomic_function_and_signals_once_afterwards(project):
    project.run("""
listen()
runs = []

@store.atomic
def book_late(seat, fails):
    result = add.enqueue(1)
    runs.append(len(heard))
    seats.setdefault(seat, Booking("Ada"))
    if fails:
        raise OSError
    return result

with raises(OSError, ""):
    book_late("1A", True)
assert not (heard or seats or store.keys("django-tasks*"))

runs.clear()
result = book_late("1B", False)
assert len(runs) > 1 and not any(runs)
assert heard == [("enqueued", "TaskBackend", "READY", "READY")]
assert [each.id for each in backend.run_queued()] == [result.id] and "1B" in seats

store.set(queue.layout.waiting, "not a list")
with raises(ClientError, "WRONGTYPE"):
    book_late("1C", False)
assert "1C" not in seats and len(heard) == 3
""")


def test_enqueue_waits_for_all_sql_transactions_unless_it_is_in_an_atomic_function(project):
    project.configure("DATABASES['other'] = DATABASES['default'] | {'NAME': ':memory:'}")
    project.start("python manage.py migrate").finish()

    project.run("""
listen()
with transaction.atomic():
    with transaction.atomic("other"):
        result = group_names.enqueue()
    Group.objects.create(name="new")
    assert not (heard or len(queue))
assert len(heard) == 1
assert [(each.id, each.return_value) for each in backend.run_queued()] == [(result.id, ["new"])]

for outer, inner in [("default", "default"), ("default", "other"), ("other", "default")]:
    with transaction.atomic(outer), transaction.atomic(inner):
        add.enqueue(1)
        transaction.set_rollback(True, inner)
assert len(queue) == 0

with transaction.atomic():
    book("1A", Booking("Ada"))
    assert len(queue) == 1
""")


def test_enqueue_is_refused_in_a_transaction_whose_commit_django_does_not_report(project):
    project.start("python manage.py migrate").finish()

    project.run("""
transaction.set_autocommit(False)
try:
    add.enqueue(1)
except transaction.TransactionManagementError as error:
    assert "turn autocommit on" in str(error)
assert len(queue) == 0
""")


# ---------------------------------------------------------------------------------- where they run


def test_run_queued_is_refused_in_an_event_loop_before_it_takes_a_task(project):
    project.run("""
import asyncio
from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation

async def test():
    try:
        backend.run_queued()
    except SynchronousOnlyOperation as error:
        assert "sync_to_async" in str(error)
    return await sync_to_async(backend.run_queued)()

describe.enqueue()
assert [result.status for result in asyncio.run(test())] == ["SUCCESSFUL"]
""")


def test_a_process_under_gevent_leaves_an_async_task_to_others(project):
    """An event loop in one greenlet would make Django refuse the SQL queries of all others."""
    project.run("""
from multipaxos.django.tasking import run
run.are_threads_greenlets = lambda: True
left = describe.enqueue()
add.enqueue(1)

assert [result.status for result in backend.run_queued()] == ["SUCCESSFUL"]
status = queue.status(int(left.id))
assert (status.attempts, "runschedules" in status.error) == (0, True)
""")


def test_runschedules_takes_queues_and_a_concurrency_and_finishes_its_tasks(project):
    project.set_entry(QUEUES=["default", "slow"])
    project.configure("MULTIPAXOS_WEB_SCHEDULES = False")
    project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)
    worker = project.start_worker("--queue slow --concurrency 3")
    project.run("""
add.enqueue(1)
for _ in range(4):
    wait_for.using(queue_name="slow").enqueue("go")
""")
    worker.wait_for("waits for go", times=3)

    worker.process.terminate()
    worker.wait_for("Stopping")
    project.run("assert [len(each) for each in backend._queues.values()] == [1, 4]")
    project.create_file("go")

    assert worker.finish().count("has found go") == 3
    project.run("assert [len(each) for each in backend._queues.values()] == [1, 1]")
    assert "no queue 'fast'" in project.run_failing("python manage.py runschedules --queue fast")
    assert "at least 1" in project.run_failing("python manage.py runschedules --concurrency 0")


@pytest.mark.parametrize(
    "command",
    [
        "gunicorn hall.wsgi --preload --bind 127.0.0.1:8000",
        "gunicorn hall.wsgi --worker-class gevent --bind 127.0.0.1:8000",
        "uvicorn hall.asgi:application --port 8000",
    ],
)
def test_a_web_servers_worker_runs_tasks_and_waits_for_them_at_sigterm(project, command):
    project.set_entry(OPTIONS={"CONCURRENCY": 2})
    web = project.start(command, peers=project.peers)
    project.run("wait_for.enqueue('go'), wait_for.enqueue('go')")
    web.wait_for("waits for go", times=2)

    web.process.terminate()
    web.wait_for("waits for the running job of the queue 'django-tasks/default/default'")
    project.create_file("go")
    poll_until(lambda: web.process.poll() is not None)

    assert web.printed.count("has found go") == 2
    assert "uvicorn" in command or f"in {web.process.pid}." not in web.printed
    project.run("assert len(queue) == 0")


def test_sql_connections_are_closed_after_each_task(project):
    project.start("python manage.py migrate").finish()

    project.run("""
opened = []
connection_created.connect(lambda connection, **_: opened.append(connection), weak=False)
start_workers()

assert ended(group_names.enqueue()).return_value == []
assert [each.connection for each in opened] == [None]
""")


TESTS = """
from django.contrib.auth.models import Group
from django.db import transaction
from django.tasks import default_task_backend
from django.test import TestCase
from hall.tasks import chain, flaky, group_names

class Tests(TestCase):
    def test_tasks_wait_and_then_see_the_rows_of_the_test(self):
        with transaction.atomic():
            Group.objects.create(name="new")
            result = group_names.enqueue()
        chain.enqueue()
        flaky.enqueue(1)
        self.client.get("/admin/")
        self.assertEqual(group_names.get_result(result.id).status, "READY")

        results = default_task_backend.run_queued()

        names = [each.task.name for each in results]
        self.assertEqual(names, ["group_names", "chain", "flaky", "add"])
        self.assertEqual(results[2].status, "FAILED")
        self.assertEqual(group_names.get_result(result.id).return_value, ["new"])
        self.assertEqual(Group.objects.count(), 1)
        chain.enqueue()

    def test_the_next_test_begins_without_tasks(self):
        self.assertEqual(default_task_backend.run_queued(), [])
"""


@pytest.mark.parametrize(
    "command",
    ["python manage.py test", "python manage.py test --parallel 2", "pytest --ds hall.settings"],
)
def test_in_tests_a_task_is_queued_at_once_and_one_call_runs_it(project, command):
    (project.machine.folder / "test_hall.py").write_text(TESTS)

    assert re.search("Ran 3 tests|3 passed", project.start(command).finish())


def test_ctrl_c_ends_the_call_that_runs_the_queued_tasks(project):
    project.run("""
signal.signal(signal.SIGINT, signal.default_int_handler)
interrupt.enqueue(), add.enqueue(1)

with raises(KeyboardInterrupt, ""):
    backend.run_queued()
assert len(queue) == 1
""")


# ---------------------------------------------------------------------------------------- failures


def test_a_task_that_raises_has_failed_and_an_operator_can_retry_it(project):
    printed = project.run("""
logging.basicConfig()
listen()
result = flaky.enqueue(1)
backend.run_queued()
result.refresh()
(error,) = result.errors
assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, OSError)
assert "trouble 1" in error.traceback and result.finished_at
assert heard[-1] == ("finished", "TaskBackend", "FAILED", "FAILED")
assert inspector.failed_numbers() == [int(result.id)]

inspector.retry([int(result.id)])
assert inspector.delete([int(result.id)]) == 0
result.refresh()
assert (result.status, result.finished_at, seconds_to_live(result)) == ("READY", None, -1)
backend.run_queued()
assert (ended(result).return_value, result.errors) == (2, [error])

for kind, text in [("set", "Unsupported type"), ("long", "over 1 MiB")]:
    unfit.enqueue(kind)
    assert text in backend.run_queued()[0].errors[0].traceback
""")

    assert re.search(r"path=hall.tasks.flaky state=FAILED\nTraceback", printed)


def test_an_option_allows_more_attempts_also_after_a_retry_by_an_operator(project):
    project.set_entry(OPTIONS={"ATTEMPTS": 3})

    project.run("""
listen()
start_workers()
result = ended(flaky.enqueue(5))
assert (result.status, result.attempts, len(result.errors)) == ("FAILED", 3, 3)
wait_until(inspector.failed_numbers)
assert [name for name, *_ in heard if name != "enqueued"] == ["started"] * 3 + ["finished"]

inspector.retry([int(result.id)])
assert (ended(result).return_value, len(result.errors)) == (6, 5)

REGISTRY.end()
queue._limits = replace(queue._limits, retry_seconds=1000)
result = flaky.enqueue(1)
backend.run_queued()
result.refresh()
assert (result.status, len(result.errors), result.finished_at) == ("READY", 1, None)
""")


@pytest.mark.parametrize("deaths", [1, 5])
def test_a_task_whose_worker_has_died_runs_again_until_the_fifth_death(project, deaths):
    project.configure(SHORT_LEASES)
    keeper = project.start_script("store.get('up'); print('up'); time.sleep(1000)")
    keeper.wait_for("up")
    result_id = project.run(f"print('id', die.enqueue({deaths}).id)").partition("id ")[2].split()[0]

    for _ in range(deaths):
        worker = project.start("python manage.py runschedules", peers=project.peers)
        assert poll_until(worker.process.poll) == -signal.SIGKILL

    project.run(f"""
start_workers()
result = ended(die.get_result("{result_id}"))
if {deaths} == 1:
    assert (result.return_value, result.errors, len(set(result.worker_ids))) == (2, [], 2)
else:
    assert (result.status, result.attempts) == ("FAILED", 5)
    assert result.errors[0].exception_class.__name__ == "WorkerDiedError"
""")


def test_a_task_that_cannot_be_imported_waits_a_day_for_a_worker_that_can(project):
    project.run("""
import hall.tasks
outcomes.POSTPONEMENT_SECONDS_MIN = 0.01
lost, found = add.enqueue(1), flaky.enqueue(0)
del hall.tasks.add, hall.tasks.flaky
assert backend.run_queued() == []

hall.tasks.flaky = flaky
outcomes.POSTPONED_SECONDS_MAX = 0
wait_until(lambda: backend.run_queued() is None or not queue.length())
hall.tasks.add = add

assert (ended(found).return_value, found.errors) == (1, [])
assert (ended(lost).status, lost.attempts) == ("FAILED", 0)
assert [error.exception_class for error in lost.errors] == [ImportError]
assert inspector.failed_numbers() == [int(lost.id)]
""")


def test_an_item_that_names_no_task_is_not_called(project):
    project.run("""
queue.put('{"task": "os.mkdir", "args": ["made"], "kwargs": {}, "enqueued_at": 0}')
queue.put("no JSON")
outcomes.POSTPONED_SECONDS_MAX = 0

assert backend.run_queued() == []
assert len(inspector.failed_numbers()) == 2 and not os.path.exists("made")
assert not store.keys("*#history*")
""")


def test_a_result_expires_after_a_day_and_a_failed_task_after_30_days(project):
    project.run("""
done, old, recent = add.enqueue(1), flaky.enqueue(1), flaky.enqueue(1)
backend.run_queued()
assert round(seconds_to_live(done) / 3600) == 24
for result, days in [(old, 30.1), (recent, 29.9)]:
    store.call("ZADD", queue.layout.failed, int(1000 * (time.time() - days * 86400)), result.id)

queue_module.EXPIRY_INTERVAL_SECONDS = 0.2
start_workers()

wait_until(lambda: inspector.failed_numbers() == [int(recent.id)])
assert ended(recent).status == "FAILED" and not store.keys(f"*{old.id}*")
""")


def test_in_an_outage_enqueue_fails_as_sessions_do_and_a_running_task_is_finished(project):
    project.run("""
result = wait_for.enqueue("go")
start_workers()
wait_until(lambda: result.refresh() or result.status == "RUNNING")
outage_module.OUTAGE_SECONDS = 0

with outage():
    open("go", "w").close()
    store.timeout_seconds = 0.2
    while not outages._silence:
        with raises(ClientError, ""):
            add.enqueue(1)
    store.timeout_seconds = 100
    for call in (add.enqueue, transaction.atomic(add.enqueue), result.refresh):
        with raises(ClientError, "the cluster has not answered for"):
            call()

assert (ended(result).status, result.attempts) == ("SUCCESSFUL", 1)
assert ended(add.enqueue(2)).return_value == 2
""")


def test_a_full_store_refuses_enqueue_and_lets_tasks_finish(project):
    project.run("""
results = [add.enqueue("x" * 10_000, "y"), flaky.enqueue(1)]
store.set("filler", "x" * 2**21)
store.set_rule("quota_mib", 1)

for enqueue in (lambda: add.enqueue(1), lambda: book("1A", Booking("Ada"))):
    with raises(ClientError, "OOM"):
        enqueue()
start_workers()

outcomes = [(ended(each).status, each.attempts) for each in results]
assert outcomes == [("SUCCESSFUL", 1), ("FAILED", 1)]
assert len(store.keys("*#history*")) == 2
""")


# ------------------------------------------------------------------------------- in a web server

WEB_TASKS = """
from django.urls import reverse

@task
async def await_file(name):
    await asyncio.to_thread(wait_for.func, name)

@task
def link():
    return reverse("admin:index")

@task
def fork():
    if not (pid := os.fork()):
        raise SystemExit(3)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
"""


def test_stopping_gunicorn_finishes_the_running_tasks_and_leaves_the_others(project):
    project.append("hall/tasks.py", WEB_TASKS)
    project.set_entry(OPTIONS={"CONCURRENCY": 2})
    project.run("""
running = [wait_for.enqueue("go"), await_file.enqueue("go")]
waiting = [describe.enqueue() for _ in range(10)]
open("ids", "w").write(" ".join(result.id for result in running + waiting))
""")
    web = project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)
    web.wait_for("waits for go", times=2)

    web.process.terminate()
    web.wait_for("this process is ending")
    project.create_file("go")
    web.finish()

    project.run("""
statuses = [backend.get_result(id).status for id in open("ids").read().split()]
assert statuses == ["SUCCESSFUL"] * 2 + ["READY"] * 10, statuses
""")


def test_a_task_makes_links_with_the_script_name(project):
    project.append("hall/tasks.py", WEB_TASKS)
    project.configure("FORCE_SCRIPT_NAME = '/shop'")
    project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)

    project.run("assert ended(link.enqueue()).return_value == '/shop/admin/'")


def test_the_exit_of_a_tasks_child_is_not_the_end_of_the_task(project):
    project.append("hall/tasks.py", WEB_TASKS)

    project.run("""
start_workers()
result = ended(fork.enqueue())
assert (result.return_value, result.errors) == (3, [])
""")
