"""
A simulated clock, network and disk, and a whole cluster that runs on them in one process.

*Virtual time* is the simulator's global time, as opposed to a server's drifting clock. A *run* is
one simulation, which its plan and its seed determine, and a *campaign* is a large batch of runs.
The fault levels rise from "none" through "calm" and "rough" to "cruel". A *stall* is a pause of a
server in the middle of an event. A cluster that is ``founded`` starts out bootstrapped.

The simulator runs the same protocol classes and the same driver as a real server.

Reading order:

- the cluster: clock, network, manual_network, disks, servers, cluster
- what happens to it: random_source, workloads, nemesis, operations (by simulated operators),
  recipes (clients that use locks, queues and so on)
- a run: plan (its parameters), random_run, statistics, rare_states (its coverage)
- many runs: campaigns
- runs that follow a handwritten script: stage, scenario
"""
