"""
One replica of a web application that serves one request in each of its workers, and then waits.

``idle_application.py redis_url`` uses three databases through the proxy, one of them as a cache.
``idle_application.py django`` has the Django guide's settings. Both have a daily schedule.
"""

import os
import signal
import sys
import time
from datetime import datetime

WORKERS = 4
READY = "ready\n"
"""Each worker prints this once."""
START_SECONDS_MAX = 120


def _report(due: datetime, token: int) -> None:
    """Do nothing, because the job is never due during a measurement."""


def _cron_in_half_a_day() -> str:
    return f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"


def _use_redis_url() -> object:
    import redis  # noqa: PLC0415 - as under gunicorn, each worker imports after the fork

    from multipaxos import join, redis_url  # noqa: PLC0415
    from multipaxos.recipes import Schedule  # noqa: PLC0415

    store = join(timeout_seconds=START_SECONDS_MAX)
    store.set("seat", "Ada")
    urls = [redis_url(store, database=1, cache_mib=64)]
    urls += [redis_url(store, database=database) for database in (2, 3)]
    clients = [redis.Redis.from_url(url, socket_timeout=None) for url in urls]
    for client in clients:
        client.set("key", "value")
    Schedule(store, key="report", cron=_cron_in_half_a_day()).start(_report)
    return clients


def _use_django() -> object:
    from django.conf import settings  # noqa: PLC0415
    from django.core.wsgi import get_wsgi_application  # noqa: PLC0415

    settings.configure(
        SECRET_KEY=os.environ["MULTIPAXOS_SECRET"],
        TIME_ZONE="UTC",
        INSTALLED_APPS=["multipaxos.django"],
        MIDDLEWARE=["multipaxos.django.middleware"],
        CACHES={"default": {"BACKEND": "multipaxos.django.Cache"}},
        SESSION_ENGINE="multipaxos.django.sessions",
    )
    from django.core.cache import cache  # noqa: PLC0415

    from multipaxos.django import schedule, store  # noqa: PLC0415
    from multipaxos.django.sessions import SessionStore  # noqa: PLC0415

    schedule(key="report", cron=_cron_in_half_a_day())(_report)
    application = get_wsgi_application()
    store.set("seat", "Ada", timeout_seconds=START_SECONDS_MAX)
    cache.get_or_set("key", "value")
    session = SessionStore()
    session["seat"] = "7F"
    session.save()
    return application


if __name__ == "__main__":
    for _ in range(WORKERS - 1):
        if not os.fork():
            break
    connections = {"redis_url": _use_redis_url, "django": _use_django}[sys.argv[1]]()
    os.write(sys.stdout.fileno(), READY.encode())
    signal.pause()
