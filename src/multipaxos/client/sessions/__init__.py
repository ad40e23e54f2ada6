"""Sends requests: sessions with retries and failover, their pool, and routing to the master."""
