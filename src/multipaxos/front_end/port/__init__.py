"""
The TCP port for clients, which speaks the Redis protocol.

The same code runs in a server and in the proxy. The *I/O worker* (``io_worker``) is a fast path for
busy clients that send one command at a time. It takes over such a client's socket for a while, and
then gives it back.

Read the modules in this order:

- ``connection`` decides when to serve a client's next request. Its parts are ``idle_timeout``,
  ``read_throttle``, ``client_memory`` and ``hand_off``.
- ``dispatch`` serves the request.
- ``submitter`` submits the request to the cluster.
- ``port`` owns all connections.
- ``context`` holds what the connections share.
"""
