"""
Watch a running cluster of real processes, and inject faults by hand.

Reading order: stream, cluster.
"""

from multipaxos.instruments.lab.live.cluster import LiveCluster, Processes

__all__ = ["LiveCluster", "Processes"]
