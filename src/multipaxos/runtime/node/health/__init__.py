"""
What a server measures and reports about itself.

Reading order: ``connectivity`` decides whether the server is healthy, and ``status`` reports it.
The ``measurements`` and ``clock_rates`` raise the ``alarms``. ``quorum_loss`` guards a recovery.
"""
