"""
A Django app: a store, schedules, and backends for the cache, sessions, tasks, Celery and Channels.

Loading the app starts nothing. A process calls ``join`` when it first needs the cluster, as Django
connects to SQL at the first query. So build steps need no cluster, and a test run can put a private
cluster in place of the real one.

Reading order:

1. ``options`` reads the project's settings, ``checks`` judges them, and ``apps`` loads the app.
2. ``stores``: the stores that join at their first use. ``local_ports`` explains a taken port, and
   ``atomic_guard`` refuses side effects in atomic functions. ``cluster_status`` asks the servers.
3. The other modules that a setting names: ``sessions``, whose database ``session_claim`` protects,
   ``channels``, ``settings_url``, Celery's ``broker`` and ``results`` with their
   ``celery_connection``, and ``task_backend``. ``startup`` is the middleware that starts the
   ``workers`` of schedules and tasks.
4. One package for each feature: ``cache``, ``celery``, ``scheduling``, ``tasking`` and ``admin``.
5. ``isolation`` gives tests their private cluster.

No module may be called ``tasks`` or ``schedules``, because Celery and this app import the modules
of those names from every installed app.
"""

from multipaxos.django.cache import Cache
from multipaxos.django.scheduling.jobs import schedule
from multipaxos.django.settings_url import redis_url
from multipaxos.django.startup import middleware
from multipaxos.django.stores import store

__all__ = ["Cache", "middleware", "redis_url", "schedule", "store"]
