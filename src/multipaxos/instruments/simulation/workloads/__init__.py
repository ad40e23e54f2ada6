"""Simulated clients, and the requests that they make."""
