"""Runs programs in the project of the Django guide."""

from contextlib import suppress
from subprocess import TimeoutExpired

from tests.live.join_harness import WAIT_SECONDS_MAX, Program
from tests.live.joining.test_join_guide import GuideProject

PREAMBLE = f"""
import asyncio, contextlib, glob, logging, os, signal, time, unittest
import django
os.environ["DJANGO_SETTINGS_MODULE"] = "hall.settings"
django.setup()
from django.core.cache import cache, caches
from multipaxos import ClientError, redis_url
from multipaxos.django.cache import eviction as cache_eviction, lock as cache_lock
from multipaxos.django.cache import requests as cache_requests
from multipaxos.stores import lazy_store, outage as outage_module
from multipaxos.django import sessions, store, stores

raises = unittest.TestCase().assertRaisesRegex
outages = store.outage
stores.TIMEOUT_SECONDS = {WAIT_SECONDS_MAX}
cache_store = cache_requests.cache_store

def open_database(number, seconds):
    return lazy_store.open_database(store.open(), number, seconds)

def wait_until(condition):
    while not condition():
        time.sleep(0.05)

def set_timeouts(seconds):
    for each in (cache_store, cache_lock._store, sessions._store):
        each.timeout_seconds = seconds

def signal_server(number):
    (lock_file,) = glob.glob(".multipaxos/localhost*.lock")
    os.kill(int(open(lock_file).read().split()[0]), number)

@contextlib.contextmanager
def outage():
    signal_server(signal.SIGSTOP)
    set_timeouts(0.2)
    yield
    set_timeouts({WAIT_SECONDS_MAX})
    signal_server(signal.SIGCONT)
    wait_until(lambda: not outages._silence)
"""


class DjangoProject(GuideProject):
    def configure(self, settings: str) -> None:
        self.append("hall/settings.py", settings)

    def start_script(self, source: str, **variables: str) -> Program:
        """Start *source* on the real cluster, with timeouts that no busy machine reaches."""
        return self.machine.start("-c", PREAMBLE + source, **{"peers": self.peers} | variables)

    def run_script(self, source: str) -> str:
        return self.start_script("store.get('up')\n" + source).finish()

    def run_failing(self, command: str, **variables: str) -> str:
        program = self.start(command, **variables)
        with suppress(TimeoutExpired):
            program.process.wait(WAIT_SECONDS_MAX)
        assert program.process.returncode not in (None, 0), program.printed
        return program.printed
