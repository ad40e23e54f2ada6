"""
Django's cache and sessions beside Redis: ``python benchmarks/django_backends.py``.

One thread uses multipaxos.django, Django's Redis backend through redis_url, and that backend with
a Redis that saves nothing. They take turns at each call, and each result is checked.
"""

import os
import secrets
import socket
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from importlib import import_module
from itertools import cycle, permutations
from pathlib import Path
from statistics import median
from typing import Any

import click
import django
import redis
from django.conf import settings
from django.core.cache import caches

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.ours import MultipaxosSystem
from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    redis_version,
    require,
    scratch_directory,
)
from benchmarks.valkey_costs import succeeds
from harness.live.programs import Processes, wait_for

from multipaxos import join, redis_url
from multipaxos.django import store
from multipaxos.instruments.cli.server_harness import free_ports

FRAGMENT = "x" * 1000
PAGE = "<p>text</p>" * 5000
OUR_SESSIONS = "multipaxos.django.sessions"
CACHED_SESSIONS = "django.contrib.sessions.backends.cache"
COLUMNS = ("p50, ms (the app's time divided by it)", "the app", "`redis_url`", "Redis")


class Backend:
    """The cache *alias*, and one session of the *engine*."""

    def __init__(self, alias: str, engine: str) -> None:
        self._alias = alias
        self._cache = caches[alias]
        self._cache.set_many({"fragment": FRAGMENT, "page": PAGE}, timeout=None)
        self._new_keys: list[str] = []
        self._session_class = import_module(engine).SessionStore
        session = self._open_session(None)
        session["count"] = self._count = 0
        session.save()
        self._session_key = session.session_key

    def hit(self) -> None:
        """Read a small entry."""
        self._expect(self._cache.get("fragment"), FRAGMENT)

    def hit_page(self) -> None:
        """Read a large entry."""
        self._expect(self._cache.get("page"), PAGE)

    def miss(self) -> None:
        """Read a missing entry."""
        self._expect(self._cache.get("missing"), None)

    def miss_and_set(self) -> None:
        """Read a missing entry, and then write it."""
        key = secrets.token_hex(8)
        self._expect(self._cache.get(key), None)
        self._cache.set(key, FRAGMENT)
        self._new_keys.append(key)

    def write_session(self) -> None:
        """Load, change and save the session, as a request does."""
        session = self._open_session(self._session_key)
        self._expect(session.get("count"), self._count)
        self._count += 1
        session["count"] = self._count
        session.save()

    def check_and_delete_new_entries(self) -> None:
        """Fail if the cache is in an outage or has dropped a set, which would look fast."""
        self.hit()
        self._expect(self._cache.get_many(self._new_keys), dict.fromkeys(self._new_keys, FRAGMENT))
        self._cache.delete_many(self._new_keys)
        self._new_keys.clear()

    def _open_session(self, key: str | None) -> Any:
        settings.SESSION_CACHE_ALIAS = f"{self._alias}-sessions"
        return self._session_class(key)

    def _expect(self, actual: object, expected: object) -> None:
        if actual != expected:
            raise BenchmarkError(f"The backend {self._alias} has a wrong result: {actual!r:.60}")


LOADS = {
    "a hit, 1 kB": Backend.hit,
    "a hit, 55 kB": Backend.hit_page,
    "a miss": Backend.miss,
    "a miss, then a `set` of 1 kB": Backend.miss_and_set,
    "loading and writing a session": Backend.write_session,
}


@click.command(help=__doc__)
@click.option("--seconds", default=2.0, type=click.FloatRange(min=0.1), show_default=True)
@click.option("--runs", default=5, type=click.IntRange(min=1), show_default=True)
@report.table_option
def main(seconds: float, runs: int, *, rewrites: bool) -> None:
    """Measure the three backends in turns."""
    require("redis-server", package="redis-server")
    load_average, *_ = os.getloadavg()
    results: dict[str, list[list[float]]] = {title: [] for title in LOADS}
    with scratch_directory() as folder, Processes(folder) as processes:
        backends = _start(processes)
        for _run in range(runs):
            for title, load in LOADS.items():
                results[title].append(_median_ms(load, backends, seconds))
    rows = []
    for title, figures in results.items():
        ours, *others = map(median, zip(*figures, strict=True))
        rows.append((title, f"{ours:.2f}", *(f"{ms:.2f} ({ours / ms:.2f})" for ms in others)))
    versions = {
        MultipaxosSystem.name: MultipaxosSystem.version(),
        "Django": django.__version__,
        "Redis": redis_version("redis-server"),
    }
    method = (
        report.describe_environment(versions),
        report.describe_runs(runs, seconds),
        f"The load average before the first run was {load_average:.1f}.",
    )
    report.publish("django", [report.table(COLUMNS, rows), "\n".join(method)], rewrites=rewrites)


def _start(processes: Processes) -> list[Backend]:
    """Start Redis and three voters, and return the backends in the order of the columns."""
    *ports, port = free_ports(4, socket.SOCK_STREAM)
    processes.start(
        "redis", ["redis-server", "--bind", LOOPBACK, "--port", str(port), "--save", ""]
    )
    wait_for("Redis", lambda: succeeds(redis.Redis(LOOPBACK, port).ping))
    peers = [f"{LOOPBACK}:{peer_port}" for peer_port in ports]
    os.environ.update(MULTIPAXOS_PEERS=",".join(peers), MULTIPAXOS_SECRET=secrets.token_hex())
    voters = []
    # The app reads these variables too, and so belongs to the last voter.
    for me in peers:
        os.environ.update(MULTIPAXOS_ME=me, MULTIPAXOS_STATE_DIR=str(processes.directory / me))
        voters.append(processes.cleanup.enter_context(closing(join())))
    voter = voters[-1]
    voter.set("ready", "1", timeout_seconds=START_SECONDS_MAX)
    urls = {
        "proxy": redis_url(voter, database=1, cache_mib=64),
        "proxy-sessions": redis_url(voter, database=2),
        "redis": f"redis://{LOOPBACK}:{port}/1",
        "redis-sessions": f"redis://{LOOPBACK}:{port}/2",
    }
    _set_up_django(urls)
    processes.cleanup.callback(store.close)
    return [
        Backend("default", OUR_SESSIONS),
        Backend("proxy", CACHED_SESSIONS),
        Backend("redis", CACHED_SESSIONS),
    ]


def _set_up_django(urls: dict[str, str]) -> None:
    redis_caches = {
        alias: {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": url,
            "OPTIONS": {"socket_timeout": None},
        }
        for alias, url in urls.items()
    }
    settings.configure(
        SECRET_KEY=secrets.token_hex(),
        INSTALLED_APPS=["multipaxos.django"],
        CACHES={"default": {"BACKEND": "multipaxos.django.Cache"}, **redis_caches},
        SESSION_ENGINE=OUR_SESSIONS,
    )
    django.setup()


def _median_ms(
    load: Callable[[Backend], None], backends: Sequence[Backend], seconds: float
) -> list[float]:
    """Return the median time of *load* with each of the *backends*."""
    times: dict[Backend, list[float]] = {backend: [] for backend in backends}
    # The order varies, because the servers may still be busy with the previous call.
    orders = cycle(permutations(backends))
    ends_at = time.perf_counter() + seconds
    while time.perf_counter() < ends_at:
        for backend in next(orders):
            began = time.perf_counter()
            load(backend)
            times[backend].append(time.perf_counter() - began)
    for backend in backends:
        backend.check_and_delete_new_entries()
    return [1000 * median(times[backend]) for backend in backends]


if __name__ == "__main__":
    main()
