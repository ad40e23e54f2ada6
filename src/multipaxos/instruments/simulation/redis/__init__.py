"""
Redis clients in a simulated cluster: they wait for elements, and subscribe to messages.

``clients`` speak RESP over ``connections`` to any endpoint. ``port`` is the endpoint of a simulated
server: a real server's client port. ``run`` puts them together. ``proxy`` is a real proxy between
the two, and ``proxy_run`` the run with it.
"""
