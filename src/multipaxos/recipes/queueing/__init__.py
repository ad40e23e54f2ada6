"""
Queues of jobs: how they keep their items, and hand them to workers.

An item is always in exactly one list: the queue's waiting list, a list of its own while it is
delayed, or the list of a *claim*. A claim is the items that one worker has taken with one write,
together with a lease. Each move between lists is atomic, so no item is lost, and no two claims
share an item. A claim without a lease is *abandoned*, and other workers take its items first.

Reading order: ``queue`` (the public classes), ``layout`` (the keys), ``putting``, ``claiming``
(taking items), ``worker`` with ``slots`` (running jobs), ``settling`` (recording how they have
ended) and ``length``. ``inspection`` serves operators, and ``old_items`` is a migration.
"""
