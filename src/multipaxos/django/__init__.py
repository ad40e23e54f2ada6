"""
A Django app with a store, a cache, sessions, schedules, and backends for Celery and Channels.

Loading the app starts nothing. A process calls ``join`` when it first needs the cluster, as Django
connects to SQL at the first query. So build steps need no cluster, and a test run can put a private
cluster in place of the real one.

Reading order:

1. ``options`` reads the project's settings, ``checks`` judges them, and ``apps`` loads the app.
2. ``stores``: the clients that join at their first use. ``outage`` makes them fail quickly.
3. ``cache`` and ``cache_requests``, with ``circuit_breaker`` and ``dropped_keys`` for outages,
   ``cache_eviction`` and ``cache_lock``.
4. ``sessions``, whose database ``session_claim`` protects. ``broker``, ``results`` and ``channels``
   point other libraries at the replica's proxy.
5. ``jobs`` holds the declared schedules, ``job_modules`` finds misplaced ones, and ``startup`` is
   the middleware that starts them.
6. ``isolation`` gives tests their private cluster, and ``test_suite`` empties it.
7. ``admin``: the page that shows the ``overview``.
"""

from multipaxos.django.cache import Cache
from multipaxos.django.jobs import schedule
from multipaxos.django.settings_url import redis_url
from multipaxos.django.startup import middleware
from multipaxos.django.stores import store

__all__ = ["Cache", "middleware", "redis_url", "schedule", "store"]
