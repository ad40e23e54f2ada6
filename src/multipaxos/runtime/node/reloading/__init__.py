"""
Reloads files while the server runs.

Reading order: the base class in ``file_reloader``, ``cluster_key_reloader`` and ``users_reloader``.
"""
