"""``multipaxos.django.redis_url`` in the settings."""

import pytest
from tests.live.django.test_broker import URL_SETTINGS

pytestmark = pytest.mark.live

SETTINGS = URL_SETTINGS + "\nURL = RQ_QUEUES['default']['URL']\nSTATIC_ROOT = 'out'"
USE = """
import redis
from django.conf import settings
client = redis.from_url(settings.URL, socket_timeout=None)
"""
TEST = f"""
{USE}

class UrlTests(TestCase):
    def test_the_database_is_private_and_empty(self):
        self.assertEqual(client.incr("runs"), 1)

    test_again = test_the_database_is_private_and_empty
"""


def test_a_command_reaches_the_cluster_without_using_the_app(project):
    project.configure(SETTINGS)

    printed = project.start_script(f"""
{USE}
client.set("a", "through the proxy")
from django.core import checks
assert not checks.run_checks()
print(open_database(1, 100).get("a"))
""").finish()

    assert "through the proxy" in printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "command", ["python manage.py test", "python -m pytest -p no:cacheprovider --ds hall.settings"]
)
def test_tests_stay_private(project, command):
    project.configure(SETTINGS)
    project.append("test_hall.py", TEST)

    project.start(command, peers=project.peers).finish()

    assert not (project.machine.folder / ".multipaxos").exists()


def test_build_steps_start_nothing(project):
    project.configure(SETTINGS)

    project.start("python manage.py migrate").finish()
    project.start("python manage.py collectstatic --noinput", peers=project.peers).finish()

    assert not (project.machine.folder / ".multipaxos").exists()


def test_only_djangos_own_command_test_gets_a_private_cluster(project):
    project.configure(SETTINGS)
    project.append("send.py", f"import hall.wsgi\n{USE}\nclient.set('a', 1)")

    project.start("python send.py test", peers=project.peers).finish()

    assert (project.machine.folder / ".multipaxos").exists()
