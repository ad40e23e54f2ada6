"""The bugs of a chain and its servers: memory, masters, leases, reads, requests, progress."""

from functools import partial

from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.bugs.catching_up import SendsPartsOfAnotherSnapshot
from multipaxos.instruments.bugs.early_votes import (
    AcceptsLateRequestsDespitePromise,
    AcceptsLateRequestsUnchecked,
    CountsEarlyVotesOfAnyTag,
    CountsVotesWithoutTheirCondition,
    ForgetsEarlyVotes,
    ForgetsEarlyVotesInCatchUp,
    KeepsVoidVotes,
    TimesEarlyRenewalsLate,
)
from multipaxos.instruments.bugs.expiry import CountsSecondsTwice
from multipaxos.instruments.bugs.leases import (
    CountsFromAsking,
    CountsFromCatchUp,
    CountsFromLearning,
    ForgetsLeasesAtRestart,
    ForgetsLeasesInCatchUp,
    HandsOverWithItsLease,
    RespectsFromPrepare,
)
from multipaxos.instruments.bugs.mastership import (
    TakesNumberOne,
    TrustsItsLeaseForTheLog,
    UsesNumberOneTwice,
)
from multipaxos.instruments.bugs.members import ChangesAtOnce, VotesBeforeItIsNamed
from multipaxos.instruments.bugs.memory import VotesAtOnce
from multipaxos.instruments.bugs.overtaking import (
    OvertakesTheDecidingVote,
    PreparesBeforeSaving,
    SavesVotesWithTheirLink,
    TakesItsValueForDecided,
    UsesNumberOneOfAnEarlierLife,
)
from multipaxos.instruments.bugs.progress import BacksOffInStep, NeverRepeats, WaitsForCompany
from multipaxos.instruments.bugs.reads import (
    ReadsFromAnybody,
    ReadsPastTheLinkInFlight,
    ReadsWithoutSecondLook,
)
from multipaxos.instruments.bugs.renewals import (
    ForgetsItsGrant,
    GrantsAgain,
    GrantsDespitePromise,
    HelpsItsRival,
    KeepsRenewalForNewMembers,
)
from multipaxos.instruments.bugs.requests import (
    ForgetsTheNewestClient,
    IgnoresRequestIDs,
    TakesAgeFromNewestTry,
)
from multipaxos.instruments.bugs.saving import SavesAfterSending, SavesHalf
from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)

_NO_PARTS = "the explored state fits in one message; multipaxos simulate can make it larger."
_NO_TIME = "no time passes while states are explored; multipaxos simulate has clocks."
_QUICK = ("brevity", "group-commit")
"""These add many states, but no new way to win or lose a lease."""
_WINDOWS = {
    "extra": ("pipelining",),
    "without": ("heartbeats",),  # So that renewals are links in the window.
    "focus": "windows",
    "founded": True,
    "seconds": 1.5,
    "rate": 80.0,
    "clients": 6,
}
_AT_REST = {"extra": ("heartbeats",), "focus": "rest", "founded": True, "seconds": 3.0, "rate": 2.0}
_WINDOW_OF_TWO = {"elected": 1, "links": 3, "writes": 1, "swaps": 1, "firings": 0}

# Bugs of one kind are looked for in the same way.
_of_saving = partial(bug, bounds={"writes": 1}, shortest={SAVED_BEFORE_SENT: (1, 2)})
_of_leases = partial(
    bug,
    breaks=(ONE_READER, LINEARIZABLE),
    master=True,
    bounds={"writes": 0, "firings": 2},
    unexplored=_QUICK,
)
_of_heartbeats = partial(
    _of_leases,
    plan=_AT_REST,
    not_explored="it takes three servers, a renewal and a rival, which is too many states. "
    "multipaxos simulate finds it.",
)
_of_windows = partial(
    bug, master=True, plan=_WINDOWS, bounds=_WINDOW_OF_TWO, unexplored=("group-commit",)
)
_of_rivals_in_windows = partial(
    bug,
    master=True,
    plan=_WINDOWS,
    not_explored="it takes three servers, a rival and a window, which is too many states. "
    "multipaxos simulate finds it.",
)
_of_progress = partial(
    bug,
    breaks=(PROGRESS,),
    not_explored="the explorer looks for bad states, but here the good state is never reached; "
    "multipaxos simulate waits for it.",
)

BUGS_OF_CHAINS = (
    bug(
        "memory-not-waited-out",
        VotesAtOnce,
        breaks=(PROMISE_KEPT, VALUE_IS_SAFE, AGREEMENT),
        plan={"faults": "cruel"},
        bounds={"losses": 1, "writes": 1, "firings": 0},
        shortest={PROMISE_KEPT: (4, 16)},
    ),
    bug(
        "change-counts-early",
        ChangesAtOnce,
        breaks=(RESOLVED_MEANS_CHOSEN, VALUE_IS_SAFE, AGREEMENT, PROGRESS),
        plan={"faults": "cruel", "spares": 2, "servers": 1},
        bounds={"joins": 1, "leaves": 1, "links": 3, "writes": 0, "firings": 0},
        shortest={RESOLVED_MEANS_CHOSEN: (4, 5)},
    ),
    bug(
        "votes-before-named",
        VotesBeforeItIsNamed,
        breaks=(QUORUMS_INTERSECT, RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT, AGREEMENT, PROGRESS),
        plan={"faults": "cruel", "spares": 2},
        bounds={"joins": 1, "leaves": 1, "writes": 1, "firings": 0},
        shortest={RESOLVED_MEANS_CHOSEN: (3, 7)},
    ),
    _of_saving("saved-after-sent", SavesAfterSending),
    bug("saved-by-halves", SavesHalf, bounds={"writes": 1}, shortest={APPLIED_ONCE: (5, 7)}),
    _of_saving("vote-saved-later", SavesVotesWithTheirLink),
    _of_saving("prepare-before-save", PreparesBeforeSaving),
    bug(
        "vote-left-behind",
        OvertakesTheDecidingVote,
        breaks=(RESOLVED_MEANS_CHOSEN, SAVED_BEFORE_SENT),
        master=True,
        plan={"variety": 18, "faults": "cruel", "founded": True, "rate": 15.0, "seconds": 8.0},
        bounds={"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
        unexplored=("brevity",),
        shortest={RESOLVED_MEANS_CHOSEN: (4, 452)},
    ),
    bug(
        "number-one-for-all",
        TakesNumberOne,
        breaks=(ONE_VALUE_PER_NUMBER, VALUE_IS_SAFE, AGREEMENT),
        bounds={"writes": 2},
        shortest={ONE_VALUE_PER_NUMBER: (2, 6)},
    ),
    bug(
        "number-one-twice",
        UsesNumberOneTwice,
        master=True,
        bounds={"proposers": 1, "crashes": 1, "firings": 2},
        shortest={ONE_VALUE_PER_NUMBER: (8, 262)},
    ),
    bug(
        "number-one-inherited",
        UsesNumberOneOfAnEarlierLife,
        master=True,
        plan={"faults": "cruel"},
        bounds={"writes": 0, "crashes": 1, "firings": 2, "elected": 1},
        shortest={ONE_VALUE_PER_NUMBER: (2, 15)},
    ),
    bug(
        "lease-guards-the-log",
        TrustsItsLeaseForTheLog,
        master=True,
        # An Accept that leaves before its proposer's vote breaks another rule first.
        plan={"without": ("group-commit",)},
        bounds={"writes": 0},
        shortest={VALUE_IS_SAFE: (6, 40)},
    ),
    bug(
        "guessed-value",
        TakesItsValueForDecided,
        breaks=(AGREEMENT, RESOLVED_MEANS_CHOSEN, APPLIED_ONCE, ONE_VALUE_PER_NUMBER, ONE_READER),
        master=True,
        bounds={"servers": 3, "proposers": 1, "writes": 1, "firings": 1, "elected": 1},
        unexplored=("group-commit", "forwarding"),
        shortest={AGREEMENT: (9, 13_616)},
    ),
    _of_leases(
        "lease-from-learning",
        CountsFromLearning,
        plan={"faults": "cruel", "servers": 5},
        shortest={ONE_READER: (12, 1_028)},
    ),
    _of_leases(
        "lease-from-asking",
        CountsFromAsking,
        plan={"faults": "rough", "servers": 5},
        bounds={"servers": 3, "proposers": 2, "firings": 2, "elected": 1},
        shortest={ONE_READER: (8, 13_906)},
    ),
    _of_leases(
        "lease-from-catch-up",
        CountsFromCatchUp,
        plan={"faults": "cruel", "rate": 4.0},
        shortest={ONE_READER: (12, 1_239)},
    ),
    _of_leases(
        "lease-not-given-up",
        HandsOverWithItsLease,
        # With brevity the old master is usually the first to learn the link.
        plan={"operations": True, "without": ("brevity",)},
        bounds={"servers": 3, "links": 3, "elected": 1, "handovers": 1, "firings": 0},
        shortest={ONE_READER: (9, 17_357)},
    ),
    _of_leases(
        "lease-not-waited-out",
        ForgetsLeasesAtRestart,
        plan={"faults": "rough", "rate": 4.0},
        bounds={"writes": 0, "crashes": 1, "firings": 2},
        shortest={ONE_READER: (12, 3_709)},
    ),
    _of_leases("lease-not-caught-up", ForgetsLeasesInCatchUp, shortest={ONE_READER: (11, 927)}),
    _of_leases(
        "lease-respected-early",
        RespectsFromPrepare,
        plan={"variety": 214, "founded": True, "faults": "calm", "seconds": 10.0},
        shortest={ONE_READER: (12, 1_504)},
    ),
    bug(
        "no-second-look",
        ReadsWithoutSecondLook,
        master=True,
        plan={"faults": "cruel", "seconds": 300.0, "rate": 2.0},
        bounds={"servers": 3, "proposers": 1, "writes": 1, "reads": 1, "firings": 0, "elected": 1},
        unexplored=(*_QUICK, "forwarding"),
        shortest={LINEARIZABLE: (8, 8_254)},
    ),
    bug(
        "read-past-a-link",
        ReadsPastTheLinkInFlight,
        master=True,
        # With brevity the proposer is the first to learn what was chosen, nearly always.
        plan={"faults": "rough", "rate": 30.0, "without": ("brevity",)},
        bounds={"writes": 1, "reads": 1, "firings": 0, "elected": 1},
        unexplored=_QUICK,
        shortest={LINEARIZABLE: (6, 597)},
    ),
    bug(
        "read-from-anybody",
        ReadsFromAnybody,
        plan={"faults": "rough", "rate": 4.0},
        bounds={"writes": 1, "reads": 1},
        shortest={LINEARIZABLE: (6, 29)},
    ),
    bug(
        "retry-without-id",
        IgnoresRequestIDs,
        breaks=(APPLIED_ONCE, LINEARIZABLE),
        bounds={"writes": 1, "retries": 1},
        shortest={APPLIED_ONCE: (10, 53)},
    ),
    bug(
        "age-of-newest-try",
        TakesAgeFromNewestTry,
        breaks=(APPLIED_ONCE, LINEARIZABLE),
        plan={"state": "dictionary", "sessions": 2, "clients": 20, "rate": 10.0},
        bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1, "crashes": 1},
        shortest={APPLIED_ONCE: (17, 1_897)},
    ),
    bug(
        "newest-client-lost",
        ForgetsTheNewestClient,
        breaks=(APPLIED_ONCE, LINEARIZABLE),
        plan={"sessions": 2, "clients": 6},
        bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1},
        shortest={APPLIED_ONCE: (11, 217)},
    ),
    bug(
        "mixed-snapshots",
        SendsPartsOfAnotherSnapshot,
        breaks=(APPLIED_ONCE,),
        master=True,
        # In this variety, a part has a single entry, and servers often fall behind.
        plan={
            "variety": 348,
            "founded": True,
            "state": "dictionary",
            "servers": 5,
            "rate": 15.0,
            "seconds": 8.0,
        },
        not_explored=_NO_PARTS,
    ),
    _of_rivals_in_windows(
        "early-vote-counted",
        CountsVotesWithoutTheirCondition,
        breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, ONE_VALUE_PER_NUMBER, AGREEMENT),
    ),
    _of_windows(
        "early-vote-forgotten",
        ForgetsEarlyVotes,
        breaks=(VALUE_IS_SAFE, AGREEMENT, ONE_VALUE_PER_NUMBER, RESOLVED_MEANS_CHOSEN),
        shortest={RESOLVED_MEANS_CHOSEN: (7, 1_420)},
    ),
    _of_rivals_in_windows(
        "early-vote-skipped",
        ForgetsEarlyVotesInCatchUp,
        breaks=(VALUE_IS_SAFE, AGREEMENT),
        plan={**_WINDOWS, "without": ("heartbeats", "replay")},
    ),
    _of_rivals_in_windows(
        "void-vote-kept",
        KeepsVoidVotes,
        breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY, RESOLVED_MEANS_CHOSEN),
    ),
    _of_rivals_in_windows(
        "late-accept-unchecked",
        AcceptsLateRequestsUnchecked,
        breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY),
        plan={**_WINDOWS, "rate": 30.0},
    ),
    _of_windows(
        "late-request-wins",
        AcceptsLateRequestsDespitePromise,
        breaks=(PROMISE_KEPT, AGREEMENT),
        shortest={PROMISE_KEPT: (8, 2_984)},
    ),
    _of_rivals_in_windows(
        "early-vote-of-any-tag",
        CountsEarlyVotesOfAnyTag,
        breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, AGREEMENT),
    ),
    _of_windows(
        "early-renewal-late",
        TimesEarlyRenewalsLate,
        breaks=(ONE_READER, LINEARIZABLE),
        bounds={**_WINDOW_OF_TWO, "links": 4, "writes": 0, "firings": 1},
        shortest={ONE_READER: (13, 85_027)},
    ),
    _of_heartbeats("grant-not-kept", ForgetsItsGrant),
    _of_heartbeats("grant-despite-promise", GrantsDespitePromise),
    _of_heartbeats("master-helps-rival", HelpsItsRival),
    _of_heartbeats("old-quorum-renews", KeepsRenewalForNewMembers),
    bug(
        "seconds-counted-twice",
        CountsSecondsTwice,
        breaks=(NOTHING_ENDS_EARLY,),
        not_explored=_NO_TIME,
    ),
    _of_progress("no-retransmission", NeverRepeats, plan={"faults": "rough"}),
    _of_progress(
        "backoff-in-step", BacksOffInStep, plan={"faults": "none", "rate": 8.0, "seconds": 1.0}
    ),
    _of_progress(
        "batch-without-timer", WaitsForCompany, master=True, plan={"faults": "none", "seconds": 1.0}
    ),
    _of_progress("renewal-granted-again", GrantsAgain, master=True, plan=_AT_REST),
)
