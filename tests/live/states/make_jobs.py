"""
Write the sample queues and tasks of a release: ``make_jobs.py 666d39ed``.

Run it with Django 6, while the default ports of ``join`` are free. The release is unpacked from
git. The archive has the directory of ``join``, the Django project, and what it has pickled.
"""

import os
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

PROJECT = {
    "old_settings.py": """
SECRET_KEY = "sample"
INSTALLED_APPS = ["multipaxos.django"]
TASKS = {"default": {"BACKEND": "multipaxos.django.task_backend.TaskBackend"}}
""",
    "old_tasks.py": """
import os
from django.tasks import task
from django.utils.module_loading import import_string

@task
def add(first, second):
    return first + second

@task
def fail(error_path):
    error_class = import_string(error_path)
    raise error_class.__new__(error_class)

@task
def die_once():
    if not os.path.exists("has-died"):
        open("has-died", "w").close()
        os._exit(0)
    return "survived"
""",
}
PROGRAM = """
import json, pickle, sys, time
from datetime import UTC, datetime, timedelta
import django
django.setup()
from django.tasks import default_task_backend as backend
from django.utils.module_loading import import_string
from multipaxos.django import store
from multipaxos.recipes import Queue
from old_tasks import add, die_once, fail

sys.tracebacklimit = 0  # A stored traceback would name the folders of this machine.
CENTURY = timedelta(days=36500)
ERRORS = [
    "multipaxos.client.errors.ClosedError",
    "multipaxos.client.member_list.NoMembersError",
    "multipaxos.client.sessions.reconfiguration.NoQuorumError",
    "multipaxos.configuration.address.ConfigError",
    "multipaxos.django.celery_connection.OutageError",
    "multipaxos.django.startup.CannotJoinError",
    "multipaxos.recipes.base.ownership.LockLostError",
    "multipaxos.recipes.locking.once_per_period.JobNotStartedError",
    "multipaxos.recipes.queueing.worker.WorkerDiedError",
]

letters = Queue(store, key="letters", type=dict, attempts=1, lease_seconds=2)
letters.put({"state": "failed"})
letters.start(lambda item: 1 / 0)
while letters.length():
    time.sleep(0.1)
letters.stop()
letters.put({"state": "claimed"})
claimed = letters.take()
letters.put({"state": "waiting", "text": "é"})
letters.put({"state": "due"}, delay_seconds=1)
letters.put({"state": "delayed"}, delay_seconds=CENTURY)
with open("item.pickle", "wb") as file:
    pickle.dump(claimed, file)

ids = {"successful": add.enqueue(1, 2).id} | {path: fail.enqueue(path).id for path in ERRORS}
backend.run_queued()
for key in store.keys(f"django-tasks/*{ids['successful']}*"):
    store.expire(key, CENTURY.total_seconds())  # A result would expire after a day.
ids["claimed"] = die_once.enqueue().id
ids["waiting"] = add.enqueue(3, 4).id
ids["delayed"] = add.using(run_after=datetime.now(UTC) + CENTURY).enqueue(5, 6).id
with open("ids.json", "w") as file:
    json.dump(ids, file)
backend.run_queued()
"""


def main(commit: str) -> None:
    here = Path(__file__).resolve().parent
    source = subprocess.check_output(["git", "archive", commit, "src"], cwd=here.parents[2])  # noqa: S607
    with TemporaryDirectory() as directory:
        os.chdir(directory)
        subprocess.run(["tar", "x"], input=source, check=True)  # noqa: S607
        for name, text in PROJECT.items():
            Path(name).write_text(text, encoding="utf-8")
        os.environ.update(
            PYTHONPATH=f"{directory}/src",
            DJANGO_SETTINGS_MODULE="old_settings",
            MULTIPAXOS_PEERS="localhost",
            MULTIPAXOS_STATE_DIR="data",
        )
        subprocess.run([sys.executable, "-c", PROGRAM], check=True)
        # The server is still running, so its state is what a kill would leave.
        kept = [*PROJECT, "has-died", "ids.json", "item.pickle"]
        kept += ["data/cluster.toml", "data/localhost.state", "data/replica"]
        with tarfile.open(here / f"{commit}-jobs.tar.xz", "w:xz") as archive:
            for name in kept:
                archive.add(name)


if __name__ == "__main__":
    main(*sys.argv[1:])
