"""Simulated administrators, who follow the documented runbooks while faults are injected."""
