"""
Redis clients in a simulated cluster, whose servers and proxies are those that we ship.

The ``visitors`` play what :mod:`..workloads.redis` has drawn. Their ``clients`` speak RESP over
``connections`` to a ``node`` or a ``proxy``, and ``record`` what they see. ``run`` puts all that
together, and gives the record to the ``judge``.
"""
