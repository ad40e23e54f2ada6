"""
Messages between servers: UDP for those that fit a datagram, TCP for the rest (or for all).

Reading order: ``messenger`` validates incoming messages and sends datagrams; ``address_book`` and
``resolver`` find the peers; ``frames`` and the ``stream_`` modules handle TCP; ``encryption``
encrypts; ``old_peers`` refuses the releases that are too old.
"""
