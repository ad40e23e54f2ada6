"""Strategies (mixins of the replica) that only add speed. Textbook multi-Paxos omits them."""
