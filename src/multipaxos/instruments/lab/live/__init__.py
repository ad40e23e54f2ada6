"""
Lets the browser UI show a running cluster of real processes, and inject faults into it.

Read the module ``stream``, which follows the servers' trace files, then ``cards`` and ``cluster``.
"""

from multipaxos.instruments.lab.live.cluster import LiveCluster, Processes

__all__ = ["LiveCluster", "Processes"]
