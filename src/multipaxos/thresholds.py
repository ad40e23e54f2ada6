"""
The thresholds that decide when and where a request is served, with their reasons.

They all serve two guarantees: no accepted request keeps a server busy for so long that the master
loses its default lease of one second, and none takes more memory than the server has. They are not
replicated, so servers need not agree on them, and they affect only a request's latency. The limits
that reject a request are listed in tools/site/lists/bounds.py.

Cost is estimated CPU time, in about nanoseconds: see :mod:`multipaxos.machines.keyspace.cost`.

The first guarantee holds for a server with 2 GiB of memory. These can cause longer pauses:

- a transaction of over four million arguments, which a server with more memory accepts;
- a value of tens of megabytes, or at a proxy, a reply with a million stream entries;
- a long request at an embedded server;
- indexing a peer's snapshot, which takes about two seconds for 250,000 keys with an expiry;
- a garbage collection, which takes half a second for a million keys.
"""

# ---------------------------------------------------------------------------- the size of a request

LARGE_ARGUMENT_COUNT = 16 * 1024
"""
A request with more arguments is large: it is checked, measured and applied in a thread.

Simple commands record no cost, so nothing could interrupt them on the event loop. This many
arguments take about a tenth of a second.
"""
LARGE_CHARACTERS = 3 * 2**20
"""A request or reply with more characters is large. A full batch of updates is always smaller."""
LARGE_MESSAGE_BYTES = 4 * 2**20
"""
A message or a record on disk above this size is encoded and copied in a thread, in chunks.

It exceeds LARGE_CHARACTERS, so that a full batch or a snapshot chunk stays below it as JSON.
"""
SMALL_REQUEST_CHARACTERS = 64 * 1024
"""A request up to this size is too small to matter for memory, or to delay other messages."""
ABANDONED_CHARACTERS_MAX = 64 * 2**20
"""The total size of requests, except small ones, that a server keeps after clients give up."""


def is_large_request(*, arguments: int, characters: int) -> bool:
    """Return whether a request of this size must be handled in a thread."""
    return arguments > LARGE_ARGUMENT_COUNT or characters > LARGE_CHARACTERS


# ---------------------------------------------------------------------------- the cost of a request

CHEAP_COST_MAX = 100_000
"""A request that is estimated at no more than this is cheap. It never waits for other requests."""
IN_FLIGHT_COST_MAX = 20_000_000
"""
Costly requests wait while the estimated cost of the requests in flight adds up to this limit.

Every server applies a link at once and holds all its results, so a few hundred short commands on a
long value would otherwise take minutes and gigabytes. A request of unknown cost counts this much.
"""
SEND_COST_PER_CHARACTER = 8
"""What each character of a long element adds to an estimate, because it must be copied and sent."""
DRY_RUN_COST_MAX = 1_000_000
"""A dry run, which estimates a request's cost, gives up at this cost per command."""
DRY_RUN_SECONDS = 0.03
"""The time limit of a dry run, which is needed because some commands record too little cost."""
NEAR_LIMIT_MIB = 32
"""
Within this distance of the storage quota or of the memory limit, every write gets a dry run.

Only a dry run shows whether a write grows the state, and whether it may use the space reserved
beyond the quota. The distance covers what other requests may add before the write is applied.
"""

WRITE_WINDOW_CHARACTERS_MIN = 6 * 1024
"""
A server or a proxy keeps writes of this total size in flight, however slow the cluster is.

A thin network must have capacity to spare at this size. A follower that has fallen behind gets each
link as a proposal and again in a catch-up, and would otherwise never gain on the master.
"""

REDIS_CLIENT_PATIENCE_SECONDS = 5.0
"""How long a Redis client is assumed to wait for a reply, as redis-py does by default."""

# -------------------------------------------------------------------------------- the server's loop

CLIENT_SLICE_SECONDS = 0.025
"""How long clients are served in one event loop iteration, before peers and timers run."""
INLINE_SECONDS_MAX = 0.1
"""How long a link or a script may block the event loop before it continues in a thread."""
SUBMIT_BATCH_MAX = 64
"""
A batch of this many requests is submitted without waiting for the event loop iteration to end.

The other servers then work on them while this one reads the rest.
"""
