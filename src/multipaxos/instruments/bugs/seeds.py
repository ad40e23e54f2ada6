"""
The seed that the simulator tries first, for each deliberate bug that few runs show clearly.

The keys are the names for the option ``--bug``. This package's other modules describe each bug.
"""

FIRST_SEED_BY_BUG = {
    "age-of-newest-try": 6,
    "any-value": 156,
    "downtime-by-date": 8,
    "downtime-by-one-clock": 6,
    "downtime-mark-ignored": 60,
    "early-vote-counted": 17,
    "early-vote-of-any-tag": 81,
    "early-vote-skipped": 14,
    "expiry-moved": 5,
    "forgotten-acceptance": 4,
    "grant-despite-promise": 92,
    "group-read-as-read": 4,
    "guessed-value": 42,
    "half-is-enough": 6,
    "hearing-is-health": 2,
    "held-keeps-its-place": 5,
    "idle-time-unrecorded": 6,
    "index-keeps-expired": 4,
    "late-accept-unchecked": 26,
    "late-request-wins": 3,
    "lease-not-caught-up": 22,
    "lease-not-waited-out": 4,
    "master-helps-rival": 4,
    "number-one-inherited": 8,
    "old-quorum-renews": 7,
    "own-value": 4,
    "patient-by-the-clock": 5,
    "pop-after-timeout": 1,
    "pop-for-nobody": 12,
    "pop-from-own-state": 1,
    "read-behind-the-time": 7,
    "renewal-granted-again": 2,
    "resume-skips-link": 5,
    "retry-without-id": 8,
    "silent-gap": 8,
    "slow-script-unchecked": 6,
    "stale-last-id": 18,
    "void-vote-kept": 2,
    "vouch-after-lost-disk": 54,
    "watch-unchecked": 1,
}
"""
By bug name, a seed that has exposed the bug with the bug's default simulator arguments.

If a change to the simulator makes a seed stale, the search continues, and only takes longer.
"""
