"""
Converts the values of a ``ReplicatedDict`` to JSON and back, and detects any loss of data.

Stored JSON may have *unknown fields*, which the program's classes do not declare, such as those of
a newer version. A write must preserve them. So each decoded object has an *origin*: the stored JSON
that it came from, including its unknown fields. A *record* is an object or a class with declared
fields, such as a dataclass.

Reading order:

1. ``untyped`` and ``typed``: the codecs for dicts without and with a declared value type.
2. ``introspection`` and ``type_hints``: how to look inside values and types. ``differences``
   explains why a value is refused.
3. ``origins``, ``origin_matching``, ``unknown_fields`` and ``origin_registry``: how writes preserve
   unknown fields.
4. ``pydantic_models`` and ``pydantic_validation``: support for pydantic.
"""
