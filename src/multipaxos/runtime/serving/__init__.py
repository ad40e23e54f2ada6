"""
Connects a server to the Redis front end, the code that talks to Redis clients.

Start at ``back_end`` and ``session``. The ``proxy_*`` modules serve the proxy.
"""
