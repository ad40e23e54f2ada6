"""
Copies the data of one Redis, or of a cluster, into another: ``multipaxos migrate``.

It is a plain Redis client of both sides, so it works in either direction. Read ``passes.py`` first.
"""
