"""
Tests the recipes in simulations where servers and client programs fail.

Read the modules in this order:

- ``programs``: a simulated client program, with its clock and its tasks.
- ``change_feed``: the key changes that are reported to programs that watch keys.
- ``workloads``: what the programs do.
- ``checker``: the guarantees that the recipes must keep. ``queue_checker`` checks those of queues.
- ``injected_bugs``: deliberately broken recipes, which the checker must catch.
- ``run``: a whole simulated run.
"""
