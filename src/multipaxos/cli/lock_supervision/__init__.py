"""Runs a user's command under ``multipaxos lock``, and stops it before the lock can expire."""
