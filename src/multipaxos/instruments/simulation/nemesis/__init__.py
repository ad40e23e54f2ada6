"""
The simulator's nemesis: it decides which faults a run has, and injects them.

Read the modules ``fault_plan``, ``schedule`` and ``injector`` first. Then read ``triggers``,
``swarm`` and ``fault_profiles``, which make rare states common.
"""
