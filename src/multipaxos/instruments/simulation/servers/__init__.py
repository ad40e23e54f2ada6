"""
The servers of a simulated cluster.

The modules ``assembly`` and ``processes`` define the base classes of ``SimulatedCluster``. The
other modules define the components that those base classes use.
"""
