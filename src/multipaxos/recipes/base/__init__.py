"""
Base classes of locks, elections and the like: options, and which thread or task owns a lease.

Reading order: ``recipe``, ``ownership``, and then ``worker``, which runs a job between ``start``
and ``stop``.
"""
