"""Lets a client's concurrent calls share a request, and its key watches share a connection."""
