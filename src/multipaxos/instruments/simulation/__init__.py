"""
A simulated clock, network and disk, and a whole cluster that runs on them in one process.

*Virtual time* is the simulator's global time, as opposed to a server's drifting clock. A server's
*incarnation* lasts until it loses its disk, however often it restarts. Codes such as I12 name the
invariants in ``invariants/names.py``.

The simulator runs the same protocol classes as a real server. It also uses the same *driver*, the
object that performs the protocol's effects: it saves, sends and sets timers.

Reading order:

- the cluster: clock, network, manual_network, disks, servers, cluster
- what happens to it: random_source, workloads, nemesis, operations (by simulated operators),
  recipes (clients that use locks, queues and so on)
- a run: plan (its parameters), random_run, statistics, rare_states (its coverage)
- many runs: campaigns
- runs that follow a handwritten script: stage, scenario
"""
