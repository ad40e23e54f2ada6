"""
How Django's tasks are stored and run. These modules need Django 6.0.

A task is an item of a queue in database 0, and the item's number is the id of its result. The
result is computed from the task's *history*, a list that is added together with the item. A worker
appends to the history when an attempt has begun. The attempt's end is appended by the queue's own
write, which finishes the item. So a short task needs no more writes than a plain item.

Reading order: ``task``, ``history`` (the stored form), ``queue`` (enqueuing and expiry),
``sql_commit`` (waiting for a transaction) and ``run`` (one attempt).
"""
