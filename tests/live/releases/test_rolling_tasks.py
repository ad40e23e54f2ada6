"""Django's tasks, enqueued, run and read by release 0.15.0 and by today's code in turns."""

import django
import pytest
from tests.live.join_harness import machine
from tests.live.releases.test_upgrade import RELEASE_0_15_COMMIT, source_at_commit

__all__ = ["machine"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(django.VERSION < (6, 0), reason="django.tasks needs Django 6.0"),
]

SETTINGS = """
SECRET_KEY = "sample"
INSTALLED_APPS = ["multipaxos.django"]
BACKEND = "multipaxos.django.task_backend.TaskBackend"
TASKS = {"default": {"BACKEND": BACKEND, "OPTIONS": {"ATTEMPTS": 1}}}
"""
TASKS = """
from django.tasks import task

@task
def divide(first, second):
    return first / second
"""
PREAMBLE = """
import django
django.setup()
from django.tasks import default_task_backend as backend
from multipaxos.django import store
from shop_tasks import divide

def enqueue(name, *arguments, **options):
    store.set(name, divide.using(**options).enqueue(*arguments).id)

def result(name):
    return backend.get_result(store.get(name))
"""


def test_each_release_reads_the_results_of_the_other(machine):
    (machine.folder / "shop_settings.py").write_text(SETTINGS)
    (machine.folder / "shop_tasks.py").write_text(TASKS)
    shared = {
        "DJANGO_SETTINGS_MODULE": "shop_settings",
        "peers": f"localhost:{machine.free_port()}",
        "state_dir": "data",
    }
    old = {"PYTHONPATH": str(source_at_commit(RELEASE_0_15_COMMIT))}

    def run(program, **variables):
        machine.start("-c", PREAMBLE + program, **shared, **variables).finish()

    run(
        """
assert not backend.supports_priority, "this is release 0.15.0"
enqueue("old success", 6, 3)
enqueue("old failure", 6, 0)
backend.run_queued()
enqueue("moved", 9, 3)
""",
        **old,
    )
    run("""
assert result("old success").return_value == 2
assert result("old failure").errors[0].exception_class is ZeroDivisionError
enqueue("new success", 8, 2, priority=5)
enqueue("new failure", 8, 0)
assert len(backend.run_queued()) == 3
enqueue("waiting", 5, 1, priority=-5)
""")
    run(
        """
assert backend.run_queued() == []
assert (result("moved").return_value, result("new success").return_value) == (3, 4)
assert result("new failure").status == "FAILED"
assert result("new failure").errors[0].exception_class is ZeroDivisionError
assert result("waiting").status == "READY"
""",
        **old,
    )
    run("assert [each.return_value for each in backend.run_queued()] == [5]")
