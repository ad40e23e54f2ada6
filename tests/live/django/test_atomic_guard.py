"""An atomic function runs several times, so the app refuses side effects in it."""

import pytest

pytestmark = pytest.mark.live


def test_writes_and_tasks_are_refused_and_reads_are_not(project):
    project.start("python manage.py migrate").finish()

    project.run_script("""
from django.contrib.auth.models import Group
from django.db import connection, transaction
from hall.tasks import send_ticket

def run_atomically(call):
    return store.atomic(lambda: call())()

Group.objects.create(name="old")
for call in (
    lambda: Group.objects.create(name="new"),
    lambda: Group.objects.update(name="new"),
    lambda: Group.objects.all().delete(),
    lambda: connection.cursor().execute("/* why */ -- and how\\n delete from auth_group"),
    lambda: connection.cursor().execute("with a as (select 1) delete from auth_group"),
    lambda: cache.incr_version("a"),
    lambda: send_ticket.delay("1A", "Ada"),
    transaction.atomic(lambda: send_ticket.delay_on_commit("1A", "Ada")),
):
    with raises(TypeError, "an atomic function runs several times"):
        run_atomically(call)

read = "with a as (select (replace('a', 'b', 'c')), 1 updated) select * from a"
run_atomically(lambda: connection.cursor().execute(read).fetchall())
assert run_atomically(lambda: [group.name for group in Group.objects.all()]) == ["old"]
assert open_database(13, 100).call("LLEN", "celery") == 0
with transaction.atomic():
    Group.objects.create(name="new")
    send_ticket.delay_on_commit("1A", "Ada")
assert open_database(13, 100).call("LLEN", "celery") == 1
""")
