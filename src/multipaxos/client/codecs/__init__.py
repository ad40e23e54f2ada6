"""
Converts the values of a ``ReplicatedDict`` to JSON and back, and detects any loss of data.

Reading order:

1. ``untyped`` and ``typed``: the codecs for dicts without and with a declared value type.
2. ``introspection`` and ``type_hints``: how to look inside values and types.
3. ``origins``, ``origin_matching``, ``unknown_fields`` and ``origin_registry``: how writes preserve
   stored fields that the program's classes do not declare, such as those of a newer version.
4. ``pydantic_models`` and ``pydantic_validation``: support for pydantic.
"""
