"""
Attacks a server that someone else wrote, in any language, through Maelstrom's protocol.

Such a server is a second kind of node for the simulator's network, faults and checker. Read it in
this order: protocol, process, reaper; steps, cluster, lockstep, real_time, services; scheduler,
workload, consensus, key_value, anomaly; nemesis, aiming; run, shrink, campaign; picture.
"""
