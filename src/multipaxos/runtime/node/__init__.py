"""
One member of the cluster, without the sockets for its clients.

A member takes requests and returns their outcomes. It also reports which keys have changed, so that
clients that watch keys can be notified. Start reading with ``node``, then ``requests``.
"""
