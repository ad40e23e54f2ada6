"""
Generates the random workload of a simulation with Redis clients.

The modules of this package:

- ``command_generator`` generates commands on keys, from the syntax that each command declares.
- ``usages`` picks one of the forms that a command's syntax allows.
- ``introspection`` generates the commands about a connection or a server, such as INFO.
- ``scripts`` wraps commands in Lua.
- ``client_operations`` decides where and how commands are sent: alone, in a transaction, etc.
- ``thresholds`` lowers the servers' size thresholds, so that small requests reach rare code paths.
"""
