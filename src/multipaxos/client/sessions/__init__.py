"""
Sends requests: sessions with retries and failover, their pool, and routing to the master.

Reading order: ``session`` and its ``request_state``; ``pool`` and ``master_route``;
``pool_builder`` and ``addresses``. ``reconfiguration`` and ``servers_clock`` are built on sessions.
"""
