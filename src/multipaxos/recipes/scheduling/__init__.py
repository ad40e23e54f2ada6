"""
Distributed cron: a job runs in one of many processes, once for each due time.

Reading order: ``schedule`` has the public classes, and ``schedule_record`` what they store.
``due_times`` says when a job is due, with ``cron`` and ``time_zones``. ``status`` serves operators.
"""
