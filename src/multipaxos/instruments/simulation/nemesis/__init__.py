"""
The simulator's nemesis: it decides which faults a run has, and injects them.

Read the modules ``fault_plan``, ``schedule`` and ``injector`` first. Three more make rare states
common: ``triggers`` (faults in reaction to events), ``swarm`` (swarm testing), ``fault_profiles``.
"""
