"""Runs the requests, waits and jobs of recipes in threads or asyncio."""
