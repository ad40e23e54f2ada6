"""
I/O workers: a short way between busy clients and the protocol.

A connection that sends one simple command after the other is handed to a worker, which reads all
its sockets in one loop and submits their commands as a batch. At the first byte of anything else,
the worker gives the connection back. Nothing here decides anything; a server works without it.

Read ``worker.py``, then ``hand_offs.py``. ``remote.py`` and ``__main__.py`` put a worker in a
process of its own.
"""
