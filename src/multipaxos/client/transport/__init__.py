"""
The client's network I/O: a blocking backend, an asyncio backend, and TLS.

Reading order: the interface in ``backend``, ``blocking_backend`` and ``asyncio_backend``, and then
``tls`` with its ``tls_errors``.
"""
