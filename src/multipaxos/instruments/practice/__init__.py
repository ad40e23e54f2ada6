"""Exercises: parts of the protocol that a reader writes and the checker attacks."""
