"""Simulated operators, who change the members and follow the manual while the faults go on."""
