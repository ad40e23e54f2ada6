"""
Generates the random workload of a simulation with Redis clients. To *draw* is to pick at random.

The modules of this package:

- ``command_generator`` draws commands that work on keys, using the syntax that each command declares.
- ``usages`` draws one of the forms that a command's syntax allows.
- ``introspection`` draws the commands about a connection or a server, such as INFO.
- ``scripts`` wraps commands in Lua.
- ``client_operations`` decides where the commands are sent, and in which way: alone, in a transaction, etc.
- ``thresholds`` lowers the servers' size thresholds, so that small requests reach rare code paths.
"""
