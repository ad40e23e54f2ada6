"""
The commands of the built-in state machines, grouped by data type. ``table.py`` collects them.

``@reads`` and ``@writes`` declare a command by its syntax: see
:mod:`multipaxos.machines.declaring.declarations`. The server that receives a command appends some
of the arguments in that syntax, so that all servers use the same values. ``DRAW draw`` is a random
seed, ``NOW now`` is the Unix time in milliseconds, and ``bytes_max`` is the limit on the size of
values.
"""
