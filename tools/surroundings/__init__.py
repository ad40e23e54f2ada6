"""
Runs one workload in ordinary surroundings, with a new release and an old one, and compares them.

A *row* is one of the surroundings. A *side* is the new or the old release. A *run* is the workload
on one side of one row. Reading order:

1. ``results`` and ``report``: what a run measures, the verdict on a row, and the table.
2. ``workload``: the steps of a run. The package ``app`` is the program that each replica runs.
3. ``replicas`` starts that program in a ``deployment``, with a release from ``releases``.
   ``server_log`` tells who is master, and who has halted.
4. ``rows``: how each row changes the deployment, and how it shows that the change is in force.
"""
