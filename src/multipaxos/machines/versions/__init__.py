"""
The old versions of the built-in state machines, which only replay stored links.

No client's request reaches them. Users' subclasses of the built-in machines run on version 3.

While a cluster is upgraded from 0.6.0 or earlier, a subclass must extend that release's machine:

- 0.1.0, 0.2.0 and 0.3.0: ``FirstDictionary``, ``SecondDictionary`` and ``ThirdDictionary``.
- 0.4.0, 0.5.0 and 0.6.0: ``type(Dictionary().of_version(n))``, where n is 4, 6 and 7.

The classes for ``Register`` are named in the same way. Import each old class from the module of the
current class. Even after the upgrade, a subclass matches the patterns of ``KEYS`` and ``SCAN`` by
characters instead of bytes.
"""
