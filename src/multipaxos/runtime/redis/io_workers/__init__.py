"""
Fronts: a short way between busy clients and the protocol.

A connection that sends one simple command after the other is *lent* to a front, which reads all its
sockets in one loop and hands the commands over as a batch. At the first byte of anything else, the
front gives the connection back. Nothing here decides anything; a server works without this package.

Read ``front.py``, then ``loans.py``. ``remote.py`` and ``__main__.py`` put a front in a process of
its own.
"""
