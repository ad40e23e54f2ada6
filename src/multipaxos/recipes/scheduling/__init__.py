"""Internals of the distributed cron: expressions, time zones, due times, and its stored state."""
