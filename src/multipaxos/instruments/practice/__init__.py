"""Exercises in which a student writes a part of Paxos, and a checker tests it under faults."""
