"""
The HTTP server of the lab, the simulator's web UI.

It listens on loopback and answers only its own page. Reading order: guard, pages, server.
"""
