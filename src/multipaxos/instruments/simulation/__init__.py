"""
Simulated versions of the runtime's ports, and a whole cluster that runs on them.

The simulator runs the same classes, through the same driver, as a real server. Read it in this
order:

- the cluster: clock, weather, network, manual_network, disk, worker, server, observation,
  observers, addresses, chains, staging, audit, processes, troubles, cluster; file_system, file_disk
- what happens to it: calls, workload, clients, fault_plan, faults, majorities, mischief; dice,
  moments, stragglers, variety, focus; operator, steps, runbook
- a run: plan, random_run, leaving_out, shrink
- many runs: statistics, situations, search, campaign, campaign_workers, campaign_dask
- scripts: narration, hand, stage, scenario
"""
