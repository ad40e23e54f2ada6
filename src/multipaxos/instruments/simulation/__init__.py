"""
Simulated versions of the runtime's ports, and a whole cluster that runs on them.

The simulator runs the same classes, through the same driver, as a real server. Reading order:

- the cluster: clock, network, manual_network, disks, servers, cluster
- what happens to it: random_source, workloads, nemesis, operations, recipes
- a run: plan, random_run, statistics, situations
- many runs: campaigns
- scripts: stage, scenario
"""
