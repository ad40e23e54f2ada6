"""
The Redis protocol, from the socket to the node and back.

``commands`` turns bytes into actions, without I/O. ``port`` performs them for each connection.
``scripting`` runs Lua, and ``io_worker`` serves busy connections in batches.
"""
