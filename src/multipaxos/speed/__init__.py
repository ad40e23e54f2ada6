"""
Strategies that only add speed. Textbook multi-Paxos omits them.

A *plain* peer runs textbook Paxos, without these strategies.
"""
