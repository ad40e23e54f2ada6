"""
The invariants: what must hold whatever happens, checked from outside.

They apply to every engine, and use none of the protocol's own logic.

Read it in this order: names, violation; cluster, which tells the watchers what happens; the
watchers, such as votes, safety and leases; steps and service_steps, which hold a run to the proved
rules; history, linearizability; conformance.
"""
