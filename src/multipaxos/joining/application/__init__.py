"""
The side of ``join`` that runs in each of the application's processes.

Reading order:

1. ``api``: ``join``, ``join_async`` and ``redis_url``. ``stores`` builds their results.
2. ``supervisor`` is the thread that keeps the server running, and ``proxy_supervisor`` does that
   for the proxy. ``launch`` starts both processes, and ``log_forwarding`` copies their warnings to
   the application's log.
3. ``isolated_cluster``: the private cluster of a test run. ``isolation_guards`` says which tests
   get it, and ``isolated_pool`` ends its use with the tests.
"""
