"""Runs programs in the project of the Django guide."""

from tests.live.join_harness import WAIT_SECONDS_MAX, Program
from tests.live.test_join_guide import GuideProject

PREAMBLE = f"""
import asyncio, logging, os, signal, time, unittest
import django
os.environ["DJANGO_SETTINGS_MODULE"] = "hall.settings"
django.setup()
from django.core.cache import cache, caches
from multipaxos import ClientError, redis_url
from multipaxos.django import circuit_breaker, sessions, store
from multipaxos.joining import clients

raises = unittest.TestCase().assertRaisesRegex
store.timeout_seconds = sessions._store.timeout_seconds = {WAIT_SECONDS_MAX}
circuit_breaker.breaker.store.timeout_seconds = {WAIT_SECONDS_MAX}

def open_database(number, seconds):
    return clients.open_database(store, number, seconds)

def wait_until(condition):
    while not condition():
        time.sleep(0.05)
"""


class DjangoProject(GuideProject):
    def configure(self, settings: str) -> None:
        self.append("hall/settings.py", settings)

    def start_script(self, source: str) -> Program:
        """Start *source* on the real cluster, with timeouts that no busy machine reaches."""
        return self.machine.start("-c", PREAMBLE + source, peers=self.peers)

    def run_script(self, source: str) -> str:
        return self.start_script("store.get('up')\n" + source).finish()

    def run_failing(self, command: str, **variables: str) -> str:
        program = self.start(command, **variables)
        assert program.process.wait(WAIT_SECONDS_MAX) != 0, program.printed
        return program.printed
