"""
The TCP port for clients, which speaks the Redis protocol.

Read the modules in this order:

- ``connection`` decides when to serve a client's next request.
- ``dispatch`` serves the request.
- ``submitter`` submits the request to the cluster.
- ``port`` owns all connections.
- ``context`` holds what the connections share.
"""
