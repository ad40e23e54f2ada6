"""
Runs the requests, waits and jobs of recipes in threads or asyncio.

Reading order: ``store_protocol`` and ``calls``; ``thread_runner`` and ``async_runner``; and then
their helpers ``limiter``, ``callbacks`` and ``prefix_loader``.
"""
