"""
The model checker's model of single-decree Paxos: our proposer, acceptor and learner classes.

Read the modules in this order: ``bounds``, ``server``, ``model``, ``network``, ``states``,
``checker``, ``replay``, ``case``.
"""
