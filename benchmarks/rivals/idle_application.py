"""
One replica of a web application that serves one request in each of its workers, and then waits.

``idle_application.py redis_url`` uses three databases through the proxy, one of them as a cache.
``idle_application.py django`` has the Django guide's settings. Both have a daily schedule.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from datetime import datetime

import redis
from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application

from multipaxos import MultipaxosError, join, redis_url
from multipaxos.django import schedule, store
from multipaxos.django.sessions import SessionStore
from multipaxos.recipes import Schedule

WORKERS = 4
READY = "ready\n"
"""Each worker prints this once."""
START_SECONDS_MAX = 120


def _report(due: datetime, token: int) -> None:
    """Do nothing, because the job is never due during a measurement."""


def _cron_in_half_a_day() -> str:
    return f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"


def _use_redis_url() -> object:
    joined = join(timeout_seconds=START_SECONDS_MAX)
    joined.set("seat", "Ada")
    urls = [redis_url(joined, database=1, cache_mib=64)]
    urls += [redis_url(joined, database=database) for database in (2, 3)]
    clients = [redis.Redis.from_url(url, socket_timeout=None) for url in urls]
    for client in clients:
        client.set("key", "value")
    Schedule(joined, key="report", cron=_cron_in_half_a_day()).start(_report)
    return clients


def _use_django() -> object:
    settings.configure(
        SECRET_KEY=os.environ["MULTIPAXOS_SECRET"],
        TIME_ZONE="UTC",
        INSTALLED_APPS=["multipaxos.django"],
        MIDDLEWARE=["multipaxos.django.middleware"],
        CACHES={"default": {"BACKEND": "multipaxos.django.Cache"}},
        SESSION_ENGINE="multipaxos.django.sessions",
    )
    schedule(key="report", cron=_cron_in_half_a_day())(_report)
    application = get_wsgi_application()
    store.set("seat", "Ada", timeout_seconds=START_SECONDS_MAX)
    cache.get_or_set("key", "value")
    while True:
        with suppress(MultipaxosError):  # A busy machine can exceed the sessions' short timeout.
            SessionStore().create()
            return application


if __name__ == "__main__":
    for _ in range(WORKERS - 1):
        if not os.fork():
            break
    connections = {"redis_url": _use_redis_url, "django": _use_django}[sys.argv[1]]()
    os.write(sys.stdout.fileno(), READY.encode())
    signal.pause()
