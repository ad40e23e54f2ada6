"""
The invariants: what must hold whatever happens, checked from outside.

The simulator, the model checker and the trace checker share these checks, which use none of the
protocol's own logic.

Read the modules in this order:

- ``names`` and ``violation``;
- ``cluster``, which passes events to the checkers;
- the checkers, such as ``votes``, ``accept_requests`` and ``leases``;
- ``refinement`` and ``service_refinement``, which check a run against the formal specification;
- ``linearizability``;
- ``conformance``, which checks recorded traces.
"""
