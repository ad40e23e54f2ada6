"""
Tests a user's server, written in any language, under faults, through Maelstrom's protocol.

The harness reuses the simulator's network, faults and linearizability checker. Nodes run either in
real time, as in Maelstrom, or in lockstep: one event at a time, in virtual time, reproducibly.

Reading order:

- Running a node: protocol, process, reaper (kills leftover processes).
- Running a cluster: steps, cluster, lockstep, real_time, services (Maelstrom's built-in services).
- Workloads and their checks: scheduler, workload, consensus, key_value, anomaly.
- Faults: nemesis, leader_nemesis, scripted_runs.
- Tests: run, shrink (minimizes a failing run), campaign (a series of runs).
- Drawing a failure: run_diagram.
"""
