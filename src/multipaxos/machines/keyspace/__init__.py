"""
How the state is stored, and the keyspace: the interface through which commands access the state.

Begin with ``keyspace.py``. Its class, Keyspace, is built from the base classes in ``cost.py``,
``working_copy.py``, ``page_store.py``, ``search.py`` and ``database_selection.py``.

The stored data is described in ``entries.py`` (values and expiries), ``pages.py`` (the B+ tree
nodes of collections), ``databases.py`` and ``flat_view.py`` (all databases as one mapping).
``key_order.py`` and ``incremental_scan.py`` have the indexes that a server keeps beside the state.
"""
