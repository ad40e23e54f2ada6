"""
Copies data between Redis and a multipaxos cluster: the command ``multipaxos migrate``.

It is an ordinary Redis client of both sides, so it works in either direction. In this package, a
"cluster" is always a multipaxos cluster, never a Redis Cluster. Read the modules in this order:

- ``passes``: the three passes over the keys, and what happens when something fails
- ``store_client``: the connection to one side
- ``reading``, ``writing`` and ``comparison``: what a pass does with a batch of keys
- ``chunks`` and ``streams``: the commands for each type of value
- ``limits``: what the target can hold
- ``server_checks``: whether a server can be trusted as a source or a target
- ``compatibility``: whether the application will work at the target
"""
