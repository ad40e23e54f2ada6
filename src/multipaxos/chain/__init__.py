"""
Multi-Paxos: a chain of Paxos instances, one after the other, that keeps one value replicated.

The *chain* is the log that the servers replicate, and a *link* is one numbered entry of it.
ARCHITECTURE.md explains the other terms that all packages use.

``replicated_value`` has the replica's base class, on which the strategies build. A replica's
``paxos.wish`` is the value that it wants to propose. Proposal number 1 is reserved for the master,
which skips phase 1 with it.
"""
