"""
Exhaustive exploration: every order of events in a small cluster, shortest counterexample first.

Read it in this order: model, engine, store, result and workers, which know nothing of Paxos; roles
and the ``role_`` modules, for one decision; chain_model, chain_server and the other ``chain_``
modules, for whole servers.
"""
