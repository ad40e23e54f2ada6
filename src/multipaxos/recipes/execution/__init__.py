"""Runs the requests, waits and jobs of recipes (locks, queues, ...) in threads or asyncio."""
