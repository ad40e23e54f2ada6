"""Simulated operators, who follow the manual's procedures while faults are injected."""
