"""
Queues of jobs: how they keep their items, and hand them to workers.

An item is a *record* under its random number. That number is always in exactly one sorted set: that
of the waiting, the delayed or the failed items, or that of a *claim*. A claim is the items that one
worker has taken with one write, together with a lease. Each move is atomic, so no item is lost, and
no two claims share an item. A claim without a lease is *abandoned*, and any worker returns its
items to their old places.

Reading order:

1. ``queue`` and ``task`` are what a program uses, with ``options`` and ``arguments``.
2. ``records`` and ``layout`` are what is stored. ``putting`` adds items, and ``lookup`` finds them.
3. ``claiming`` moves items into claims, and ``settling`` moves them out. ``taking`` serves a
   program's own loop.
4. ``worker`` is the loop of ``start``. Its ``executor`` has ``slots`` for ``running`` jobs, and
   judges their ``outcomes``. ``recording`` writes those, and ``lookout`` waits for new items.

``inspection`` serves operators, and ``old_items`` is the migration.
"""
