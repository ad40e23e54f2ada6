"""
The lab's web server.

It listens on loopback and answers only its own page. Reading order: guard, pages, port.
"""
