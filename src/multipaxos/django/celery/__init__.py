"""
Keeps a Celery worker from losing the tasks that it has taken from our broker.

Celery's settings name :mod:`multipaxos.django.broker`, which puts these modules to work.

Reading order: ``delivery`` moves each task into a list of the worker's ``task_holder``. ``worker``
sets Celery's defaults, and counts the attempts at a task.
"""
