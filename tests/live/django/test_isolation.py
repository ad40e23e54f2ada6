"""A project's own tests never reach its real cluster."""

import pytest

pytestmark = pytest.mark.live

MORE_TESTS = """
import multiprocessing, os
from django.core.cache import cache
from hall.shared import seats, store
from hall.tasks import app, send_ticket

multiprocessing.set_start_method(os.environ["START_METHOD"], force=True)
store.set("written", "at import")

class WithClassData(TestCase):
    @classmethod
    def setUpTestData(cls):
        assert store.keys("*") == []
        cache.set("class", "data")

    def test_first(self):
        self.assertEqual(cache.get("class"), "data")

    test_second = test_first

class WithoutClassData(TestCase):
    def test_first(self):
        self.client.get("/admin/")
        self.assertEqual((store.keys("*"), cache.add("class", 1)), ([], True))
        send_ticket.delay("1A", "Ada")
        with app.connection_for_write() as broker:
            self.assertEqual(broker.default_channel.queue_declare("celery").message_count, 1)

    test_second = test_first
"""
PYTEST = "pytest -W error::pytest.PytestWarning --ds hall.settings test_hall.py"
MANAGE = "python manage.py test"


@pytest.mark.sampled(every=6)
@pytest.mark.parametrize(
    "command, start_method",
    [
        (MANAGE, "fork"),
        (f"{MANAGE} --parallel 2", "fork"),
        (f"{MANAGE} --parallel 2", "spawn"),
        (PYTEST, "fork"),
        (f"{PYTEST} -n 2", "fork"),
        (f"{PYTEST} --multipaxos-isolate", "fork"),
    ],
)
def test_each_test_begins_with_only_the_data_of_its_class(project, command, start_method):
    project.append("test_hall.py", MORE_TESTS)
    project.append("conftest.py", "from hall.shared import store; store.set('early', 'write')")
    temporary = project.machine.folder / "temporary"
    temporary.mkdir()

    tests = project.start(
        command, peers=project.peers, START_METHOD=start_method, TMPDIR=str(temporary)
    )

    printed = tests.finish()
    assert "Ran 6 tests" in printed or "6 passed" in printed
    assert not (project.machine.folder / ".multipaxos").exists()
    assert not [*temporary.glob("multipaxos-*/*.lock")]


JOIN_SETTING = "import multipaxos; multipaxos.join()"
BROKER_SETTING = "CELERY_BROKER_URL = 'redis+socket:///none'"


@pytest.mark.release
def test_settings_that_join_share_the_private_cluster_of_pytest(project):
    project.configure(f"{JOIN_SETTING}.set('early', 'write')")
    project.append("test_hall.py", MORE_TESTS)

    tests = project.start(PYTEST, peers=project.peers, START_METHOD="fork")

    assert "6 passed" in tests.finish()
    assert not (project.machine.folder / ".multipaxos").exists()


@pytest.mark.parametrize(
    "command, setting, cure",
    [
        (MANAGE, JOIN_SETTING, "Replace join()"),
        (f"{PYTEST} -o multipaxos_isolate=false", JOIN_SETTING, "Replace join()"),
        (MANAGE, BROKER_SETTING, "remove the setting CELERY_BROKER_URL"),
        (PYTEST, BROKER_SETTING, "remove the setting CELERY_BROKER_URL"),
    ],
)
def test_tests_that_could_reach_real_data_do_not_start(project, command, setting, cure):
    project.configure(setting)

    assert cure in project.run_failing(command, peers=project.peers, stopped="1")


def test_tests_under_an_unknown_command_are_refused(project):
    project.run_script("""
from django.core.exceptions import ImproperlyConfigured
from django.test.runner import DiscoverRunner
with raises(ImproperlyConfigured, "would reach real data"):
    DiscoverRunner().run_tests([])
DiscoverRunner().setup_test_environment()
with raises(ImproperlyConfigured, "would reach real data"):
    store.set("key", "value")
""")


@pytest.mark.release
def test_pytest_django_is_isolated_even_without_our_plugin(project):
    project.start(f"{PYTEST} -p no:multipaxos -k sold_once", peers=project.peers).finish()

    assert not (project.machine.folder / ".multipaxos").exists()


PLAIN_TEST = """
import os, subprocess, sys, unittest, django
os.environ["DJANGO_SETTINGS_MODULE"] = "hall.settings"
django.setup()
from hall.shared import store

class Plain(unittest.TestCase):
    def test_in_this_process(self):
        store.set("key", "value")

    def test_in_a_child(self):
        subprocess.run([sys.executable, "-c", "import plain; plain.store.get('key')"], check=True)
"""


def test_plain_unittest_and_its_children_are_isolated(project):
    project.append("plain.py", PLAIN_TEST)

    printed = project.start("unittest plain", peers=project.peers).finish()

    assert "Ran 2 tests" in printed
    assert not (project.machine.folder / ".multipaxos").exists()


def test_a_test_file_that_runs_itself_is_refused(project):
    project.append("plain.py", PLAIN_TEST + "unittest.main()")

    printed = project.run_failing("python plain.py Plain.test_in_this_process", peers=project.peers)

    assert "would reach real data" in printed
    assert not (project.machine.folder / ".multipaxos").exists()


FROZEN_TESTS = """
import datetime, freezegun, time_machine
from django.contrib.auth.models import User
from django.core.cache import cache
from django.test import TestCase

class Frozen(TestCase):
    def use_the_cluster(self):
        with cache.lock("a"):
            self.assertTrue(cache.add("a", 1))
        self.client.force_login(User.objects.create(username="ada"))
        self.assertIn("_auth_user_id", self.client.session)

    test_1_frozen = {freeze}(use_the_cluster)
    test_2_in_real_time = use_the_cluster
"""


@pytest.mark.release
@pytest.mark.parametrize(
    "command, freeze",
    [
        (MANAGE, "freezegun.freeze_time('2020-01-01')"),
        ("pytest --ds hall.settings", "freezegun.freeze_time('2040-01-01')"),
        (MANAGE, "time_machine.travel(0, tick=False)"),
    ],
)
def test_the_first_test_may_freeze_the_time(project, command, freeze):
    (project.machine.folder / "test_hall.py").write_text(FROZEN_TESTS.format(freeze=freeze))

    printed = project.start(command).finish()

    assert "Ran 2 tests" in printed or "2 passed" in printed
