"""
The servers of a simulated cluster.

The cluster's class is built on two layers: assembly and processes. The other modules hold
its parts.
"""
