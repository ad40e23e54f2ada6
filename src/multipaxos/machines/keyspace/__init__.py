"""
The keyspace, which is all that a command sees of the state, and how it is stored.

Begin with ``keyspace.py``. It is built from ``work.py``, ``draft.py``, ``page_store.py``,
``search.py`` and ``selection.py``. ``entries.py``, ``pages.py``, ``databases.py`` and ``flat.py``
give the stored forms.
"""
