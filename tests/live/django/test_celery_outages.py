"""What ``delay()``, results and a task's own sends do while the cluster is out."""

import pytest
from tests.live.django.test_broker import SETTINGS

pytestmark = pytest.mark.live

SENDER = """
import threading
from kombu.exceptions import OperationalError
from multipaxos.stores import outage as outage_module
from multipaxos.django import celery_connection
from hall.tasks import app, send_ticket

celery_connection.SILENCE_SECONDS = 0.1
outage_module.OUTAGE_SECONDS = 1000
first = send_ticket.delay("1A", "Ada")
"""
REFUSE_ONCE = """
import redis

def refuse_in_tasks(name, replies):
    send = redis.Connection.send_packed_command
    read = redis.Connection.read_response

    def send_unless_refused(connection, command, **options):
        is_refused = replies and app.current_worker_task and name in b"".join(command)
        connection.refusal = replies.pop() if is_refused else None
        if not is_refused:
            send(connection, command, **options)

    def read_or_refuse(connection, *arguments, **options):
        if reply := getattr(connection, "refusal", None):
            print("refused:", reply)
            raise redis.connection.DefaultParser.parse_error(reply)
        return read(connection, *arguments, **options)

    redis.Connection.send_packed_command = send_unless_refused
    redis.Connection.read_response = read_or_refuse

from multipaxos.django import celery_connection
celery_connection.RETRY_SECONDS = 0
# The proxy sends these errors only after 30 seconds. Celery alone gives up at the second.
refuse_in_tasks(b"LPUSH", ["CLUSTERDOWN not done", "UNKNOWN it may take effect"] * 5)

@app.task(bind=True)
def stubborn(self):
    if not self.request.retries:
        raise self.retry(countdown=0)
    print("the retry runs")
"""


def test_in_an_outage_delay_fails_like_a_session_and_works_again_afterwards(project):
    project.configure(SETTINGS)

    project.run_script(f"""{SENDER}
signal_server(signal.SIGSTOP)
outage_module.OUTAGE_SECONDS = 0.3
with raises(OperationalError, "the cluster has not answered for") as caught:
    send_ticket.delay("1B", "Bob")
assert isinstance(caught.exception, ClientError)
assert "not done" not in str(caught.exception)

# A call that waited now would never end.
celery_connection.SILENCE_SECONDS = 1000
subscriptions = set(app.backend.result_consumer.subscribed_to)
for call in (send_ticket.delay, first.ready, sessions.SessionStore("abcdefgh").load):
    with raises(ClientError, "the cluster has not answered for"):
        call(*["1C", "Eve"] * (call == send_ticket.delay))
assert app.backend.result_consumer.subscribed_to == subscriptions

def recover():
    signal_server(signal.SIGCONT)
    store.get("up")
    app.backend.mark_as_done(first.id, "sent")

threading.Timer(0.5, recover).start()
assert first.get(timeout=100) == "sent"
send_ticket.delay("1D", "Joe")
assert b"Joe" in open_database(13, 100).call("LINDEX", b"celery", 0)
""")


@pytest.mark.release
def test_delay_waits_for_a_pause_that_is_no_outage(project):
    project.run_script(f"""{SENDER}
signal_server(signal.SIGSTOP)
threading.Timer(0.5, signal_server, [signal.SIGCONT]).start()
send_ticket.delay("1B", "Bob")
assert open_database(13, 100).call("LLEN", "celery") == 2
""")


def test_the_first_delay_waits_for_a_server_that_is_starting(project):
    project.start_script("""
from multipaxos.stores import outage as outage_module
from multipaxos.django import celery_connection, stores
from multipaxos.joining.application import supervisor
from hall.tasks import send_ticket

launch = supervisor.launch_server
is_starting = supervisor.Supervisor.is_server_starting.fget
looks = []

def launch_once_delay_waits(*arguments):
    wait_until(lambda: len(looks) > 1)
    outage_module.OUTAGE_SECONDS = 1000
    return launch(*arguments)

supervisor.launch_server = launch_once_delay_waits
supervisor.Supervisor.is_server_starting = property(lambda s: looks.append(1) or is_starting(s))
outage_module.OUTAGE_SECONDS = celery_connection.SILENCE_SECONDS = 0.1
stores.SERVER_START_SECONDS_MAX = 1000
send_ticket.delay("1A", "Ada")
""").finish()


def test_a_retry_is_sent_however_long_the_outage_lasts(project):
    project.append("hall/tasks.py", REFUSE_ONCE)
    worker = project.start("celery --app hall.tasks worker --concurrency 1", peers=project.peers)

    project.run_script("from hall.tasks import stubborn; stubborn.delay()")

    worker.wait_for("the retry runs")
    assert worker.printed.count("refused:") == 10


@pytest.mark.release
def test_a_result_is_found_although_its_message_was_missed_and_a_large_one_fails(project):
    project.configure(SETTINGS)
    project.append("hall/tasks.py", "@app.task\ndef export():\n    return 'x' * 2**24")
    project.start("celery --app hall.tasks worker --concurrency 1", peers=project.peers)

    project.run_script("""
import threading
from hall.tasks import app, export
with raises(Exception, "the limit is 16 MiB"):
    export.delay().get(timeout=100)

stored = app.backend.encode(dict(task_id="quiet", status="SUCCESS", result=7))
key = app.backend.get_key_for_task("quiet")
threading.Timer(0.5, open_database(13, 100).set, [key, stored]).start()
assert app.AsyncResult("quiet").get(timeout=100) == 7
""")


@pytest.mark.release
def test_a_large_result_fails_its_chord_and_names_the_limit(project):
    project.configure(SETTINGS)
    project.append("hall/tasks.py", "@app.task\ndef export(size):\n    return 'x' * size")
    project.append("hall/tasks.py", "@app.task\ndef measure(parts):\n    return len(parts[0])")
    project.start("celery --app hall.tasks worker --concurrency 1", peers=project.peers)

    project.run_script("""
from celery import chord
from hall.tasks import export, measure
def run(size):
    return chord([export.s(size), export.s(1)], measure.s())().get(timeout=100)
assert run(2**22 - 100) == 2**22 - 100
with raises(Exception, "the limit in a chord is 4 MiB"):
    run(2**22 - 10)
""")


def test_a_variable_that_names_other_results_is_refused_and_flower_gets_a_url(project):
    project.configure(SETTINGS)
    project.run_script("""
import redis
from django.core import checks
from hall.tasks import app
assert app.connection().as_uri() == "multipaxos"
assert redis.from_url(app.connection().as_uri(include_password=True)).llen("celery") == 0

os.environ["CELERY_RESULT_BACKEND"] = "redis://old/0"
assert "remove the variable" in str(checks.run_checks())
""")
