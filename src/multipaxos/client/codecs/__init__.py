"""
Converts the values of a ``ReplicatedDict`` to JSON and back, and notices what would be lost.

Reading order: ``untyped`` (a dict without a type), ``typed``, ``introspection`` (how to look inside a
value), ``origins``, ``origin_matching``, ``unknown_fields`` and ``origin_registry`` (what only newer code knows),
and ``pydantic_models`` and ``pydantic_validation`` for pydantic.
"""
