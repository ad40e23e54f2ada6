"""What becomes of a Celery task when its process, its worker or its connection dies."""

import os
import signal

import pytest
from tests.live.django.project import DjangoProject
from tests.live.join_harness import WAIT_SECONDS_MAX, poll_until

pytestmark = pytest.mark.live

TASKS = """
import ctypes, signal, sys
import redis
from celery import signals
from celery.exceptions import Reject
from multipaxos.django import stores

def note(name):
    with open("runs", "a") as runs:
        runs.write(f"{name}\\n")
    return open("runs").read().split().count(name)

def work(name, until="runs"):
    note(name)
    while not os.path.exists(until):
        ctypes.CDLL(None).usleep(50_000)  # Under gevent, it stalls all greenlets.
    return name

late = app.task(name="late")(work)
early = app.task(name="early", acks_late=False)(work)
late.name, early.name  # Binds both before Django loads the app.

@app.task
def crash(group=False):
    note("crash")
    os.kill(0 if group else os.getpid(), signal.SIGKILL)

@app.task(bind=True, max_retries=None)
def insist(self, how):
    if note(how) < 5:
        raise Reject(requeue=True) if how == "reject" else self.retry(countdown=0)

@signals.celeryd_after_setup.connect
def report(**_):
    print(f"acks late: {late.acks_late} {early.acks_late} {crash.acks_late}", file=sys.__stdout__)

def broker():
    return redis.Redis.from_url(stores.broker_url())
"""
LOSE_A_REPLY = """
parse_response = redis.Redis.parse_response

def lose_a_reply(client, connection, command, **options):
    reply = parse_response(client, connection, command, **options)
    if command == "BLMOVE" and reply and b"unseen" in reply and note("lost") == 1:
        {}
    return reply

redis.Redis.parse_response = lose_a_reply
"""
BREAK_AT_WILL = """
from multipaxos.django.celery.task_holder import Holder

parse_response = redis.Redis.parse_response
keep_only, delete = Holder.keep_only, Holder.delete

def break_once(client, connection, command, **options):
    reply = parse_response(client, connection, command, **options)
    if command == "BLMOVE" and os.path.exists("break"):
        os.remove("break")
        raise redis.ConnectionError("broken")
    return reply

def fail_in_outage(holder, tasks):
    if os.path.exists("outage"):
        holder.is_closing = True
        print("closing", file=sys.__stdout__)
        raise redis.ConnectionError("out")
    keep_only(holder, tasks)
    holder.is_closing = False

def acknowledge_unless_closing(holder, tag):
    if getattr(holder, "is_closing", False):
        raise redis.ConnectionError("out")
    delete(holder, tag)

redis.Redis.parse_response = break_once
Holder.keep_only, Holder.delete = fail_in_outage, acknowledge_unless_closing
"""
ACK_WHEN_CLOSED = """
from multipaxos.django.celery.delivery import Channel

close = Channel.close

def close_and_acknowledge(channel):
    tags = [*channel.holder.tasks] if channel.holder else []
    close(channel)
    for tag in tags:  # As if the task had ended just before it was cancelled.
        channel.basic_ack(tag)
        print("acknowledged late", file=sys.__stdout__)

Channel.close = close_and_acknowledge
"""
SCRIPT = """
from hall.tasks import *
def is_drained():
    return not broker().keys("*unacked_[ab]*")
"""


class CeleryProject(DjangoProject):
    def __init__(self, machine):
        super().__init__(machine)
        self.append("hall/tasks.py", TASKS)
        self.configure('CELERY_RESULT_BACKEND = "multipaxos.django.results:Backend"')
        (machine.folder / "runs").touch()

    def set_options(self, **options):
        self.configure(f"CELERY_BROKER_TRANSPORT_OPTIONS = {options}")

    def start_worker(self, options="--concurrency 1"):
        command = f"celery --app hall.tasks worker --without-mingle --without-gossip {options}"
        return self.start(command, peers=self.peers)

    def send(self, source):
        return self.run_script(SCRIPT + source)

    def runs(self):
        return (self.machine.folder / "runs").read_text().split()

    def wait_for_runs(self, name, times=1):
        poll_until(lambda: self.runs().count(name) >= times)

    def touch(self, name):
        (self.machine.folder / name).touch()


@pytest.fixture
def project(machine):
    """The project, with a server that outlives the workers that the tests kill."""
    project = CeleryProject(machine)
    source = "stores.broker_url(); store.get('up'); print('up'); time.sleep(600)"
    project.start_script(source).wait_for("up")
    return project


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_running_prefetched_and_delayed_tasks_survive_their_worker(project, number):
    project.set_options(visibility_timeout=1, global_keyprefix="hall:")
    worker = project.start_worker("--concurrency 2 --queues celery,other")
    project.send("""
late.delay("running", until="go")
early.delay("early", until="go")
wait_until(lambda: len(open("runs").read().split()) == 2)
late.apply_async(["prefetched"], queue="other", priority=5)
late.apply_async(["delayed"], countdown=3600)
wait_until(lambda: sum(map(broker().llen, broker().keys("hall:unacked_by:*"))) == 3)
""")

    os.killpg(worker.process.pid, number)
    worker.process.wait(WAIT_SECONDS_MAX)
    project.touch("go")
    heir = project.start_worker("--concurrency 1 --queues celery,other --loglevel INFO")

    heir.wait_for("received", times=3)
    heir.wait_for("succeeded", times=2)
    assert sorted(project.runs()) == ["early", "prefetched", "running", "running"]


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("start_method", ["fork", "spawn"])
def test_a_task_that_kills_its_process_fails_after_three_attempts(project, start_method):
    project.configure(f"CELERY_WORKER_POOL_START_METHOD = {start_method!r}")
    project.configure("CELERY_WORKER_LOST_WAIT = 0.1")
    project.configure(f"CELERY_WORKER_PROC_ALIVE_TIMEOUT = {WAIT_SECONDS_MAX}")
    worker = project.start_worker()

    project.send("""
with raises(Exception, "died in all 3 attempts"):
    crash.delay().get()
wait_until(is_drained)
""")

    assert project.runs() == ["crash"] * 3
    worker.wait_for("raised unexpected: MaxRetriesExceededError")


@pytest.mark.release
def test_a_task_that_kills_its_worker_uses_up_no_attempt_of_a_prefetched_task(project):
    project.set_options(visibility_timeout=0.5)
    project.send("""
crash.apply_async([True], task_id="crash")
late.apply_async(["neighbour"], task_id="neighbour")
""")

    for _ in range(3):
        project.start_worker("--pool threads --concurrency 1").process.wait(WAIT_SECONDS_MAX)
    project.start_worker("--pool threads --concurrency 1")

    project.send("""
assert app.AsyncResult("neighbour").get() == "neighbour"
with raises(Exception, "died in all 3 attempts"):
    app.AsyncResult("crash").get()
""")
    assert project.runs().count("crash") == 3


@pytest.mark.release
def test_a_task_whose_process_has_died_does_not_wait_behind_its_queue(project):
    project.configure("CELERY_WORKER_LOST_WAIT = 0.1")
    project.send("crash.delay(); late.delay('second'); late.delay('third')")

    project.start_worker("--concurrency 1 --prefetch-multiplier 1")

    project.wait_for_runs("third")
    assert project.runs() == ["crash", "crash", "crash", "second", "third"]


@pytest.mark.release
def test_workers_take_over_and_drain_a_queue_that_has_filled_the_store(project):
    project.set_options(visibility_timeout=2)
    project.configure("CELERY_TASK_IGNORE_RESULT = True")
    project.send("""
late.delay("first", until="go")
for number in range(20):
    late.delay(f"task{number}")
broker().set("ballast", "x" * 2**21)
store.set_rule("quota_mib", 1)
with raises(Exception, "quota"):
    late.apply_async(["refused"], retry=False)
""")
    worker = project.start_worker()
    project.wait_for_runs("first")

    worker.kill()
    project.touch("go")
    project.start_worker()

    project.send("wait_until(lambda: not broker().exists('celery') and is_drained())")
    assert sorted(project.runs()) == sorted(["first", "first", *(f"task{n}" for n in range(20))])


@pytest.mark.release
def test_an_idle_worker_keeps_its_connection(project):
    # Unlike the other tests' workers, this one mingles, for which kombu sends its own BRPOP.
    project.set_options(health_check_interval=0.5)
    worker = project.start("celery --app hall.tasks worker --loglevel INFO", peers=project.peers)
    worker.wait_for("ready")

    project.send('late.apply_async(["after several checks"], countdown=5)')

    worker.wait_for("succeeded")
    assert "BRPOP got no reply" not in worker.printed


@pytest.mark.release
def test_a_task_in_kombus_own_records_returns_only_after_kombus_timeout(project):
    """Any consumer but a worker keeps such records, and release 0.14.0 may have stored some."""
    project.send("""
late.delay("overdue"), late.delay("held")
with app.connection() as connection:
    channel = connection.default_channel
    channel.do_restore = False
    overdue, held = channel.basic_get("celery"), channel.basic_get("celery")
for message, age_seconds in (overdue, 3700), (held, 1800):
    broker().zadd("unacked_index", {message.delivery_tag: time.time() - age_seconds})
""")

    project.start_worker()

    project.wait_for_runs("overdue")
    project.send("assert broker().hlen('unacked') == 1")
    assert project.runs() == ["overdue"]


@pytest.mark.release
def test_a_stop_of_all_servers_uses_up_no_attempt(project):
    """Each stop outlasts the silence after which the second worker would return the task."""
    project.set_options(visibility_timeout=1)
    for _ in range(2):
        project.start_worker()
    project.send("late.delay('running', until='go')")
    project.wait_for_runs("running")

    for _ in range(3):
        project.send("""
signal_server(signal.SIGSTOP)
time.sleep(2)
signal_server(signal.SIGKILL)
store.get("up")
(key,) = broker().keys("unacked_attempts:*")
assert broker().scard(key) == 1
""")
    project.touch("go")

    project.send("wait_until(is_drained)")
    assert project.runs() == ["running"]


@pytest.mark.release
def test_only_a_death_counts_as_an_attempt_and_only_a_death_repeats_a_task(project):
    worker = project.start_worker()

    project.send("""
broker().lpush("celery", "no JSON")
insist.delay("retry").get()
insist.delay("reject").get()
with raises(Exception, "TimeLimitExceeded"):
    late.apply_async(["limited", "never"], time_limit=1).get()
revoked = late.delay("revoked", "never")
wait_until(lambda: "revoked" in open("runs").read())
revoked.revoke(terminate=True)
wait_until(lambda: revoked.state == "REVOKED")
late.delay("last").get()
wait_until(is_drained)
""")

    assert [name for name in project.runs() if name != "limited"] == [
        *["retry"] * 5,
        *["reject"] * 5,
        "revoked",
        "last",
    ]
    assert project.runs().count("limited") <= 1
    assert "kombu cannot read" in worker.printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "fault", ["os.kill(0, signal.SIGKILL)", "raise redis.ConnectionError('the reply is lost')"]
)
def test_a_task_survives_a_fault_right_after_it_has_left_its_queue(project, fault):
    project.set_options(visibility_timeout=1 if "kill" in fault else 3600)
    project.append("hall/tasks.py", LOSE_A_REPLY.format(fault))
    worker = project.start_worker()

    project.send("late.delay('unseen')")
    if "kill" in fault:
        worker.process.wait(WAIT_SECONDS_MAX)
        project.start_worker()

    project.wait_for_runs("unseen")
    assert project.runs()[:2] == ["lost", "lost"]


@pytest.mark.release
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_worker_that_connects_anew_repeats_no_task(project, pool):
    project.append("hall/tasks.py", LOSE_A_REPLY.format("raise redis.ConnectionError('lost')"))
    project.start_worker(f"--pool {pool} --concurrency 1")
    project.send("late.delay('running', until='go')")
    project.wait_for_runs("running")

    project.send("late.delay('prefetched'); late.delay('unseen')")
    project.wait_for_runs("lost")
    project.send("""
wait_until(lambda: not broker().llen("celery") and broker().hlen("unacked_heartbeats") == 2)
open("go", "w").close()
late.delay("last").get()
wait_until(is_drained)
""")

    runs = sorted(name for name in project.runs() if name != "lost")
    assert runs == ["last", "prefetched", "running", "unseen"]


@pytest.mark.release
@pytest.mark.parametrize("pool", ["prefork", "solo", "gevent"])
def test_a_living_worker_keeps_its_tasks_also_during_a_warm_shutdown(project, pool):
    """The other worker shows that it is judging, by forgetting a list that has no heartbeat."""
    project.set_options(visibility_timeout=4)
    worker = project.start_worker(f"--pool {pool} --concurrency 1")
    project.send("late.delay('long', until='go')")
    project.wait_for_runs("long")
    worker.process.terminate()
    project.start_worker("--pool solo")

    project.send("""
broker().hset("unacked_heartbeats", "unacked_by:dead:celery", "token 5")
wait_until(lambda: not broker().hexists("unacked_heartbeats", "unacked_by:dead:celery"))
""")
    project.touch("go")
    worker.finish()
    project.send("late.delay('last').get()\nwait_until(is_drained)")

    assert project.runs() == ["long", "last"]


@pytest.mark.sampled(every=6)
@pytest.mark.parametrize(
    "configuration, expected",
    [
        ("app.config_from_object(dict(broker_transport=TRANSPORT))", "True False True"),
        ("app.conf.update(broker_transport=TRANSPORT, task_acks_late=False)", "False False False"),
        (
            "app.config_from_object(dict(BROKER_TRANSPORT=TRANSPORT, CELERY_ACKS_LATE=False))",
            "False False False",
        ),
        (
            (
                "app.config_from_object(dict(CELERY_BROKER_TRANSPORT=TRANSPORT, "
                "CELERY_TASK_ACKS_LATE=False), namespace='CELERY')"
            ),
            "False False False",
        ),
        (
            (
                "app.conf.update(broker_transport=TRANSPORT, "
                "task_annotations={'late': {'acks_late': False}})"
            ),
            "False False True",
        ),
        ("app.conf.update(broker_url='memory://')", "False False False"),
    ],
    ids=["no namespace", "in code", "old names", "namespace", "annotation", "another broker"],
)
def test_a_projects_own_settings_win(machine, configuration, expected):
    project = CeleryProject(machine)
    path = project.machine.folder / "hall/tasks.py"
    guides = 'app.config_from_object("django.conf:settings", namespace="CELERY")'
    transport = 'TRANSPORT = "multipaxos.django.broker:Transport"\n'
    path.write_text(path.read_text().replace(guides, transport + configuration))

    worker = project.start_worker("--pool solo")

    worker.wait_for("acks late:")
    assert f"acks late: {expected}" in worker.printed


@pytest.mark.release
def test_a_task_that_gets_due_in_an_outage_runs_once_under_gevent(project):
    project.append("hall/tasks.py", BREAK_AT_WILL)
    worker = project.start_worker("--pool gevent --loglevel INFO")
    worker.wait_for("ready")
    project.touch("outage")

    project.send("""
early.apply_async(["due"], countdown=3)
wait_until(lambda: not is_drained() or "due" in open("runs").read())
open("break", "w").close()
time.sleep(4)
""")
    worker.wait_for("closing")
    (project.machine.folder / "outage").unlink()

    project.send("late.delay('last').get()\nwait_until(is_drained)")
    assert project.runs().count("due") == 1


@pytest.mark.release
def test_a_worker_that_cancels_its_tasks_at_a_broken_connection_goes_on(project):
    project.append("hall/tasks.py", BREAK_AT_WILL)
    project.append("hall/tasks.py", ACK_WHEN_CLOSED)
    project.configure("CELERY_WORKER_CANCEL_LONG_RUNNING_TASKS_ON_CONNECTION_LOSS = True")
    worker = project.start_worker()
    project.send("late.delay('cancelled', until='go')")
    project.wait_for_runs("cancelled")

    project.touch("break")
    worker.wait_for("acknowledged late")
    project.touch("go")

    project.wait_for_runs("cancelled", times=2)


@pytest.mark.release
@pytest.mark.parametrize("pool, error", [("prefork", "MemoryError"), ("gevent", "SystemExit")])
def test_a_task_whose_exception_celery_cannot_handle_is_not_repeated(project, pool, error):
    project.append("hall/tasks.py", f"@app.task\ndef odd():\n    note('odd')\n    raise {error}")
    project.start_worker(f"--pool {pool} --concurrency 1")
    project.send("odd.delay()")
    project.wait_for_runs("odd")

    project.send("wait_until(is_drained); assert not broker().llen('celery')")


@pytest.mark.release
def test_a_death_is_no_revocation_in_a_process_that_has_survived_one(project):
    project.start_worker()

    project.send("""
revoked = late.delay("revoked", until="never")
wait_until(lambda: "revoked" in open("runs").read())
revoked.revoke(terminate=True, signal="SIGUSR1")
crash.delay()
""")

    project.wait_for_runs("crash", times=3)
