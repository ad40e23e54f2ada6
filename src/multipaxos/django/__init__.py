"""
A Django app: a store, schedules, and backends for the cache, sessions, tasks, Celery and Channels.

Loading the app starts nothing. A process calls ``join`` when it first needs the cluster, as Django
connects to SQL at the first query. So build steps need no cluster, and a test run can put a private
cluster in place of the real one.

Reading order:

1. ``options`` reads the project's settings, ``checks`` judges them, and ``apps`` loads the app.
2. ``stores``: the clients that join at their first use. ``local_ports`` explains a taken port, and
   ``atomic_guard`` refuses side effects in atomic functions. ``settings_url`` is for libraries.
3. ``cache`` and ``cache_requests``, with ``cache_eviction`` and ``cache_lock``. ``cache_copies``
   answers reads from ``local_copies``, if ``copy_conditions`` allows that.
4. ``sessions``, whose database ``session_claim`` protects. ``broker``, ``results`` and ``channels``
   point other libraries at the replica's proxy. ``celery_connection`` has Celery's rules for an
   outage. A worker's ``delivery`` moves each task into a list of its ``task_holder``, and
   ``celery_worker`` sets Celery's defaults and counts the attempts.
5. ``jobs`` holds the declared schedules, and ``job_modules`` finds misplaced ones. ``task_backend``
   and ``tasking`` serve Django's tasks. ``startup`` is the middleware that starts the ``workers``
   of both, at the moments that ``web_servers`` chooses.
6. ``isolation`` gives tests their private cluster, and ``test_suite`` empties it.
7. ``admin``: the page that shows the ``overview``, with the ``cluster_status`` and the
   ``queue_overview``.
"""

from multipaxos.django.cache import Cache
from multipaxos.django.jobs import schedule
from multipaxos.django.settings_url import redis_url
from multipaxos.django.startup import middleware
from multipaxos.django.stores import store

__all__ = ["Cache", "middleware", "redis_url", "schedule", "store"]
