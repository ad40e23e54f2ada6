"""
Runs a request: a single command, a pipeline, a transaction, or the writes of a script.

A request runs atomically in a *keyspace*, which is a private working copy of the state. The clock
does not advance while it runs. If the request is too costly, exceeds the storage quota or hits a
bug of ours, the keyspace is discarded, so nothing of the request remains.

*Work* is an estimate of the time that commands take, in units of about a nanosecond.

A request is a tuple of *words* (strings). The *machine* is the state machine that applies it. Older
versions of the machine are still needed, to replay old entries of the replicated log.

Read ``applying`` and then ``running`` for the way of a write. ``pipelined`` offers requests to the
protocol as a state machine.
"""
