"""
Lets a client's concurrent calls share a request, and its key watches share a connection.

Reading order: ``coalescing`` batches calls, for ``thread_coalescing`` and ``async_coalescing``.
``throttle`` holds them back from a slow cluster, and ``watch_streams`` shares connections.
"""
