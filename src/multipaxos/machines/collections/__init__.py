"""Redis' collection types (``data_types.py``, ``streams.py``), and the B+ tree that stores them."""
