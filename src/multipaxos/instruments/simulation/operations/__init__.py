"""Simulated operators, who administer a cluster by the manual while faults are injected."""
