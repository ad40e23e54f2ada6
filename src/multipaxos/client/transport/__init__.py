"""The client's network I/O: a blocking backend, an asyncio backend, and TLS."""
