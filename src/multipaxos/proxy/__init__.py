"""
The proxy, which looks to its clients like one Redis that is always up. Nothing here is public.

It uses the same :mod:`multipaxos.front_end` as a server. So it reads commands, queues transactions
and encodes replies just as a server does, and a connection's state survives the loss of a server.

A command takes effect at most once, even if the proxy resends it. A request gets an id when it is
first sent: a client id and a sequence number. Until the cluster answers, the proxy resends the
request with that same id, whichever server it tries. The cluster applies each request id only once,
and remembers the whole result until the proxy uses the same client id for another request.

The proxy gives a command a new id only if an answer proves that the earlier attempt can have no
effect. Requests are the only messages from the proxy that can change the data.

Read the modules in this order: ``server_connection`` (the connection to one server), ``upstream``
(choosing a server, and retries), ``requests`` (ids), ``deferred_reads``, ``blocking_commands``,
``pubsub_feed`` (subscriptions), ``login_context`` (combines the preceding modules for one login),
``passwords``, ``session``, ``proxy``. They reach the outside world only through a clock and a
function that opens connections. The module ``process`` supplies the real clock and connections.
"""
