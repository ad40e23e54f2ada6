"""
The HTTP server of the lab.

It listens on loopback, and ``guard`` refuses requests that do not come from the UI's own page. Read
that module first, then ``pages`` and ``server``.
"""
