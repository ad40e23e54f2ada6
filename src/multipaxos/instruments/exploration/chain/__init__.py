"""
The model checker's model of whole servers: a few links, with leases, restarts and clients.

Read the modules in this order: ``bounds``, ``events``, ``model``, ``server``, ``states``,
``history``, ``checker``, ``replay``, ``case``.

The model leaves out the strategies ``pipelining`` and ``heartbeats``, unless ``--with`` names them.
Without a master, or with a bug or a user's strategy, it leaves out ``express``, ``expiry``,
``recovery``, ``upgrade``, ``strangers``, ``replay``, ``parts``, ``comparison`` and ``courtesy``
too. This command explores pipelining::

    multipaxos explore --model chain --elect-master --elected --with pipelining
        --without group-commit --links 3 --writes 0 --firings 0

It stays under a million states with any of these further options:

- ``--writes 1 --crashes 1``: a rival and a crash.
- ``--swaps 1 --reads 1 --firings 1 --proposers 1``: a lease renewal and a read.
- ``--swaps 1 --firings 1 --links 4``: a renewal or a rival's election, and one more link.
- ``--swaps 1 --leaves 1``: the master leaves.
- ``--swaps 1 --servers 3``: a third server. Adding a rival makes over six million states.
"""
