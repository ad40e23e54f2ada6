"""
The cache backend, ``multipaxos.django.Cache``.

Reading order:

1. ``backend`` has Django's methods, and ``requests`` sends their commands.
2. ``eviction`` keeps the cache within its size, and ``lock`` is the result of ``cache.lock``.
3. ``copies`` answers reads from the process's ``local_copies``, if ``copy_conditions`` allows that.
"""

from multipaxos.django.cache.backend import Cache

__all__ = ["Cache"]
