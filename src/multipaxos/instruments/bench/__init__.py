"""
The benchmark: workloads, load generators and the analysis of their results.

Read it in this order: plan, tape, histogram, tally; connection, loader, load_process; driving,
measuring, measurement.
"""
