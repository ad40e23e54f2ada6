"""
The old versions of the built-in state machines, which only replay stored links.

No client's request reaches them. Users' subclasses of the built-in machines run on version 3.
"""
