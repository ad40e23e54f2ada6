"""
What the seed decides about a run with Redis clients.

``declared`` draws any command from its declaration, and ``questions`` those about a connection or a
server. ``scripts`` wraps commands in Lua. ``visits`` says who sends them, where, and in which way.
``thresholds`` draws the sizes at which the servers' rare paths begin.
"""
