"""
The Redis front end: it speaks the Redis protocol to clients, for a server or for the proxy.

``commands`` parses requests into actions (objects that say what to do), without I/O. ``port``
accepts client connections, and performs their actions. ``requests`` turns commands, blocking pops
and Lua scripts into requests with ids, by which servers recognize retries.

A *back end* takes those requests to the cluster's replicated log. The module ``back_end`` defines
the interface of a back end. A server implements it in :mod:`multipaxos.runtime.serving`, and a
proxy in :mod:`multipaxos.proxy`. Nothing here is public.
"""
