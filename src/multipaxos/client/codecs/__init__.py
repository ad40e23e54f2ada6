"""
Converts the values of a ``ReplicatedDict`` to JSON and back, and notices what would be lost.

Reading order: ``plain`` (a dict without a type), ``typed``, ``objects`` (how to look inside a
value), ``origins``, ``pairing``, ``unknown_fields`` and ``memory`` (what only newer code knows),
and ``models`` and ``rules`` for pydantic.
"""
