"""
Distinguishes the requests of a job queue's workers from the requests of its producers.

Workers may use the *reserve*, space beyond the limit on the stored data (the quota), so that they
can drain a full queue. ``job_queues`` recognizes common job queue libraries, and ``queue_effects``
looks at what any request does. :mod:`multipaxos.runtime.node.requests.quota_reserve` then decides
what fraction of the reserve the request may use.

Logs of version 7 of the state machine are replayed with this package, so its behaviour must never
change. Add new heuristics to that runtime module instead.
"""
