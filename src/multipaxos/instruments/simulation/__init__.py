"""
Simulated versions of the runtime's ports, and a whole cluster that runs on them.

Read it in this order: clock, weather, network, manual_network, disk, server, observation,
observers, staging, audit, processes, troubles, cluster; file_system, file_disk; calls, workload,
clients, fault_plan, faults, mischief; dice, moments, stragglers, variety, focus; plan, random_run,
shrink; statistics, situations, search, campaign, campaign_workers, campaign_dask; narration, hand,
stage, scenario. The simulator runs the same classes, through the same driver, as a real server.
"""
