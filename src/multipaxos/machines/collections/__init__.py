"""Lists, hashes, sets and sorted sets (``kinds.py``), each in a tree of pages (``tree.py``)."""
