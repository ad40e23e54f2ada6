"""
Runs the replication protocol on a real host. ARCHITECTURE.md draws the layers of this package.

Read ``ports`` (the I/O interfaces) and ``driver`` first, then ``node.node`` (one cluster member)
and ``server``. ``process`` runs a server as a program of its own.
"""
