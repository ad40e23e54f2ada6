"""Optional mixins of the replica class that only add speed. Textbook multi-Paxos omits them."""
