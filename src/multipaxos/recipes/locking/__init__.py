"""Distributed lock internals: handoff to waiters, periodic jobs, old formats, and listing."""
