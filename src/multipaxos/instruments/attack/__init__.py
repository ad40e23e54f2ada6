"""
Tests a user's server, written in any language, under faults, through Maelstrom's protocol.

The harness reuses the simulator's network, faults and linearizability checker. Nodes run either in
real time, as in Maelstrom, or in lockstep: one event at a time, in virtual time, reproducibly.

Reading order: protocol, process, reaper; steps, cluster, lockstep, real_time, services; scheduler,
workload, consensus, key_value, anomaly; nemesis, leader_nemesis; run, shrink, campaign;
run_diagram, causes.
"""
