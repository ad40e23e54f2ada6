"""
The thresholds that decide when and where a request is served, with their reasons.

They all serve two promises: no accepted request keeps a server busy for so long that the master
loses its default lease of one second, and none takes more memory than the server has. They are not
replicated, so servers need not agree on them, and a client notices them only by the time that its
request takes. The limits that refuse a request are listed in docs/limits.md.

Work is counted in units of about a nanosecond: see :mod:`multipaxos.machines.keyspace.cost`.
"""

# ---------------------------------------------------------------------------- the size of a request

LARGE_ARGUMENT_COUNT = 16 * 1024
"""
A request with more words is long: it is checked, measured and applied in a thread.

Simple commands record no work, so nothing could interrupt them on the server's loop. This many
words take about a tenth of a second.
"""
LARGE_CHARACTERS = 3 * 2**20
"""A request or a reply with more characters is long too. Each full batch of updates is shorter."""
LARGE_MESSAGE_BYTES = 4 * 2**20
"""
A message or a record on disk above this size is encoded and copied in a thread, piece by piece.

It exceeds LONG_CHARACTERS, so that a full batch and a part of a snapshot stay below it as JSON.
"""
SMALL_REQUEST_CHARACTERS = 64 * 1024
"""A request up to this size is too small to matter for memory, or to delay a message beside it."""
ABANDONED_CHARACTERS_MAX = 64 * 2**20
"""The most that a server keeps of larger requests whose clients have given up, as in an outage."""


def is_large_request(*, arguments: int, characters: int) -> bool:
    """Tell whether a request of this size must be handled in a thread."""
    return arguments > LARGE_ARGUMENT_COUNT or characters > LARGE_CHARACTERS


# ---------------------------------------------------------------------------- the cost of a request

CHEAP_COST_MAX = 100_000
"""A request that is estimated at no more than this is cheap. It never waits for other requests."""
IN_FLIGHT_COST_MAX = 20_000_000
"""
Costly requests wait while those under way are estimated at this much in all.

Every server applies a link at once and holds all its results, so a few hundred short commands on a
long value would otherwise take minutes and gigabytes. A request of unknown cost counts this much.
"""
SEND_COST_PER_CHARACTER = 8
"""What each character of a long element adds to an estimate, because it must be copied and sent."""
DRY_RUN_COST_MAX = 1_000_000
"""A dry run stops after this much work for each command. The request's cost is then unknown."""
DRY_RUN_SECONDS = 0.03
"""A dry run also stops after this time, because some commands record too little work."""
NEAR_LIMIT_MIB = 32
"""
Within this distance of the quota or of the limit on memory, every write gets a dry run.

Only that tells whether a write grows the state, and whether it may use the reserve. The distance
covers what other requests may add before this one is applied.
"""

# -------------------------------------------------------------------------------- the server's loop

CLIENT_SLICE_SECONDS = 0.025
"""How long clients are served in one turn of the loop, before peers and timers have theirs."""
INLINE_SECONDS_MAX = 0.1
"""How long the loop waits for a link or a script. What takes longer goes on in a thread."""
GATHERED_MAX = 64
"""
This many requests go to the protocol without waiting for the end of the loop's turn.

The other servers then work on them while this one reads the rest.
"""
