"""The ``commands`` for ``manage.py``, and the ``test_suite`` of its command ``test``."""
