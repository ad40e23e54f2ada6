"""
The Redis front end: it speaks the Redis protocol to clients, for a server or for a proxy.

``commands`` parses requests into actions (objects that say what to do), without I/O. ``port``
performs the actions for each connection. ``requests`` turns commands, blocking pops and scripts
into requests with ids.

A *back end* takes those requests to the cluster's replicated log. The module ``back_end`` defines
the interface of a back end. A server implements it in :mod:`multipaxos.runtime.serving`, and a
proxy in :mod:`multipaxos.proxy`. Nothing here is public.
"""
