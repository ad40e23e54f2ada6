"""A Celery worker gets the errors with which the proxy answers in a long outage."""

import pytest

pytestmark = pytest.mark.live

# The proxy sends these errors only after 30 seconds.
FAIL_ONCE = """
import redis
from kombu.transport.redis import Channel, QoS

def fail_once(owner, name, error):
    original = getattr(owner, name)

    def fail(*arguments, **keywords):
        setattr(owner, name, original)
        print("outage in", name)
        raise error

    setattr(owner, name, fail)

fail_once(Channel, "_brpop_start", redis.exceptions.ClusterDownError("not done"))
fail_once(QoS, "append", redis.ResponseError("UNKNOWN no server has answered"))
"""


def test_a_worker_continues_and_keeps_the_task_that_it_has_taken(project):
    project.append("hall/tasks.py", FAIL_ONCE)
    worker = project.start("celery --app hall.tasks worker --concurrency 1", peers=project.peers)

    project.run_script("from hall.tasks import send_ticket; send_ticket.delay('1A', 'Ada')")

    worker.wait_for("ticket: 1A for Ada")
    assert worker.printed.count("outage in") == 2
