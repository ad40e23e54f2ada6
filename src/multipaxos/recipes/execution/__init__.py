"""Runs the recipes' requests, waits and background jobs, in threads or under asyncio."""
