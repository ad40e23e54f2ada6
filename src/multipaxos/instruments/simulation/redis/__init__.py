"""
Redis clients in a simulated cluster, whose servers and Redis proxies run the production code.

A *call* is one command or one transaction that a client has sent, directly to a server or through a
proxy. Read the modules in this order:

1. ``operation_runner`` executes the client operations that :mod:`..workloads.redis` has generated,
   such as a single command, a transaction or a subscription.
2. ``clients`` speaks RESP over simulated ``connections``, and keeps what it sees in a ``record``.
3. ``node`` and ``proxy`` run the real server and the real proxy. ``transport``, ``reactor``,
   ``threads`` and ``environment`` stand in for the operating system.
4. ``operator`` and ``lost_replies`` add the faults that only runs with Redis clients have.
   ``stale_reads`` sends reads to a server at the moment when it lags behind another.
5. ``run`` puts all of that together. It gives the record to the ``checker``, which verifies that a
   single Redis could have given the same replies.
"""
