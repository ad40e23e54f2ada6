"""
The seed that the simulator tries first, for each deliberate bug that few runs show clearly.

The keys are the names for the option ``--bug``. This package's other modules describe each bug.
"""

FIRST_SEED_BY_BUG = {
    "age-of-newest-try": 6,
    "any-value": 96,
    "early-vote-counted": 15,
    "early-vote-of-any-tag": 346_930_753,
    "early-vote-skipped": 14,
    "expiry-moved": 5,
    "forgotten-acceptance": 4,
    "grant-despite-promise": 74,
    "guessed-value": 42,
    "half-is-enough": 6,
    "hearing-is-health": 2,
    "held-keeps-its-place": 5,
    "idle-time-unrecorded": 6,
    "late-accept-unchecked": 284,
    "late-request-wins": 24,
    "lease-from-catch-up": 34,
    "lease-not-caught-up": 22,
    "lease-not-waited-out": 17,
    "master-helps-rival": 2,
    "memory-not-waited-out": 13,
    "number-one-inherited": 8,
    "old-quorum-renews": 7,
    "own-value": 4,
    "patient-by-the-clock": 5,
    "pop-for-nobody": 579_972_168,
    "read-behind-the-time": 28,
    "renewal-granted-again": 17,
    "resume-skips-link": 2,
    "retry-without-id": 9,
    "script-not-run-again": 1,
    "silent-gap": 8,
    "slow-script-unchecked": 6,
    "stale-last-id": 13,
    "void-vote-kept": 15,
    "vouch-after-lost-disk": 54,
    "vouch-asked-too-early": 23,
    "vouch-for-later-link": 22,
    "vouch-before-restart": 24,
    "window-full-of-bids": 29,
}
"""
By bug name, a seed that has exposed the bug with the bug's default simulator arguments.

If a change to the simulator makes a seed stale, the search continues, and only takes longer.
"""
