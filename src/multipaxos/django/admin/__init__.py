"""
The cluster's page in Django's admin. Only a project with the admin imports this package.

Reading order: ``page`` is the view, which shows the ``overview``. ``queue_overview`` has the rows
and buttons of the queues.
"""

from multipaxos.django.admin import page  # noqa: F401 - it registers itself
