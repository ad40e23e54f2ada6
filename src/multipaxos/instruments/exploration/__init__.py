"""
A model checker: tries every order of events in a small cluster, shortest counterexample first.

Start with model, result, state_store and engine, which are independent of Paxos. ``state_keys``
turns real objects into hashable states. The package ``roles`` models single-decree Paxos, and
``chain`` models whole servers.
"""
