"""
Keeps a database of ``redis_url`` that has a ``cache_mib`` within that size, and protects the rest.

Its threads run in the application's processes.

Reading order: ``databases`` starts a thread for each database in use. Over a ``proxy_connection``,
a cache's ``eviction_thread`` does the ``eviction``. Any other thread keeps one of the ``claims``
that protect data from eviction.
"""
