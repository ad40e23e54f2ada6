"""Parses Redis requests into actions, which say what to do, and encodes results as replies."""
