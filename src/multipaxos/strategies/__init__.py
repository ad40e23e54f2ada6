"""Strategies: mixins that each add one feature, such as leader election, to a Paxos replica."""
