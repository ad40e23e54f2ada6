"""
The schedules that a project's apps declare with ``multipaxos.django.schedule``.

Reading order: ``jobs`` holds and starts them, and ``job_modules`` finds misplaced ones.
"""
