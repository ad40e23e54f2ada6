"""Base classes of locks, elections and the like: options, and which thread or task owns a lease."""
