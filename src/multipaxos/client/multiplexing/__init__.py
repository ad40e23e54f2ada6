"""Lets concurrent calls share a request, and watches share a connection."""
