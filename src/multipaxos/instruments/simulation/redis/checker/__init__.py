"""
Checks that a single Redis could have given the replies that the clients of a simulation got.

The replicated log already gives the order of all writes, so no search over orders is needed. The
*history* is the sequence of states (*points*) that results from replaying the log on one state
machine. A *transition* leads from one point to the next.

1. ``history`` applies the log's writes to a reference copy of the state, one command at a time.
2. ``reference_model`` computes what a call would reply and write at a given point of that history.
3. ``linearization`` finds a linearization point for each call; ``watches`` adds the rules of WATCH.
4. ``allowed_errors`` decides which errors the simulation's faults and lowered limits explain.
   ``script_caches`` decides when NOSCRIPT is not allowed.
5. ``consistency`` and ``quota`` check the states themselves, whatever the clients have seen.
6. ``change_feeds`` checks the key changes that our etcd-style command MULTIPAXOS WATCH streams, and
   ``backups`` checks what MULTIPAXOS BACKUP sends.
7. ``introspection`` checks what the servers report about the cluster once the faults have ended.
8. ``run_checker`` puts these together. It also checks subscribers, and calls that got no reply.

The copy shares the commands' own code with the servers, but has no network, batches, threads, Lua
or fast paths. It stores collections in tree nodes of the default size, even if the servers use
smaller ones. Whether the commands are right is a separate question, which a comparison with a real
Redis answers.
"""
