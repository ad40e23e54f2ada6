"""
The servers of a simulated cluster.

The cluster's class is built in layers: assembly, processes, fault_injection. The other modules hold
its parts.
"""
