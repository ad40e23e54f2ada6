"""
The invariants: what must hold whatever happens, checked from outside.

The simulator, the model checker and the trace checker share these checks, which use none of the
protocol's own logic.

Reading order: names, violation; cluster, which passes events to the checkers; the checkers, such as
votes, accept_requests and leases; refinement and service_refinement, which check a run against the
proved specification; linearizability; conformance.
"""
