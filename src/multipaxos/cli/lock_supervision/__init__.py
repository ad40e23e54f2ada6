"""Runs the command of ``multipaxos lock``, and stops it before the lock's lease can expire."""
