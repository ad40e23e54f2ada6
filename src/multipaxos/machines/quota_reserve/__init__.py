"""
Tells the requests of a job queue's workers from those of its producers.

Workers may use the *reserve*, the space beyond the quota, so that they can drain a full queue.
``job_queues`` recognizes common libraries, and ``queue_effects`` looks at what any request does.
:mod:`multipaxos.runtime.node.quota_reserve` turns that into a share of the reserve.

Logs of version 7 are replayed with these rules, so make any change there, on top of them.
"""
