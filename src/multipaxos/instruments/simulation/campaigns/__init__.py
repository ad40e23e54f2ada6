"""
Campaigns: large batches of simulated runs.

This package generates the runs at random, executes them in parallel, and reduces a failing run to a
smaller one that still fails.
"""
