"""
Exhaustive exploration: every order of events in a small cluster, shortest counterexample first.

Start with model, result, store and engine, which know nothing of Paxos. With contents, a
real object becomes a state. The package ``roles`` is the model of one decision, and ``chain`` is
the model of whole servers.
"""
