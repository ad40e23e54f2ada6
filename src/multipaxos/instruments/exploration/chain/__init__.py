"""
The model checker's model of whole servers: a few links, with leases, restarts and clients.

Read the modules in this order: ``bounds``, ``events``, ``model``, ``server``, ``states``,
``history``, ``checker``, ``replay``, ``case``.
"""
