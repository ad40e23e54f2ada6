"""The collections (``kinds.py``, ``streams.py``), each in a tree of pages (``tree.py``)."""
