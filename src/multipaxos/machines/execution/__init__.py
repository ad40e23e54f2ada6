"""
Runs a request: a single command, a pipeline, a transaction, or the writes of a script.

A request runs atomically in a keyspace. The clock does not advance while it runs. If the request is
too costly, exceeds the storage quota or hits a bug of ours, the keyspace is discarded, so nothing
of the request remains.

A request is a tuple of strings. Older versions of the state machine are still needed, to replay old
entries of the replicated log.

To follow a write, read ``applying`` and then ``running``. ``pipelined`` wraps a state machine, so
that the consensus layer can apply any request as a single command.
"""
