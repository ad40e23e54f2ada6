"""The bugs of a chain and its servers: memory, masters, leases, reads, requests, progress."""

from collections.abc import Mapping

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

_NOTHING_COMES = (
    "the explorer looks for bad states, but here the good state is never reached; multipaxos "
    "simulate waits for it."
)
_NO_PARTS = "the explored state fits in one message; multipaxos simulate can make it larger."
_NO_TIME = "no time passes while states are explored; multipaxos simulate has clocks."
_TOO_DEEP = (
    "it takes three servers, a rival and a window, which is too many states. "
    "multipaxos simulate finds it."
)
_WINDOWS: Mapping[str, int | float | str | tuple[str, ...]] = {
    "extra": ("pipelining",),
    "focus": "windows",
    "founded": True,
    "seconds": 1.5,
    "rate": 80.0,
    "clients": 6,
}
_WINDOW_OF_TWO = {"elected": 1, "links": 3, "writes": 1, "swaps": 1, "firings": 0}
_QUICK = ("brevity", "group-commit")
"""These add many states, but no new way to win or lose a lease."""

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
    bug(
        "saved-after-sent",
        SavesAfterSending,
        breaks=(SAVED_BEFORE_SENT,),
        bounds={"writes": 1},
        shortest={SAVED_BEFORE_SENT: (1, 2)},
    ),
    bug(
        "saved-by-halves",
        SavesHalf,
        breaks=(APPLIED_ONCE,),
        bounds={"writes": 1},
        shortest={APPLIED_ONCE: (5, 7)},
    ),
    bug(
        "vote-saved-later",
        SavesVotesWithTheirLink,
        breaks=(SAVED_BEFORE_SENT,),
        bounds={"writes": 1},
        shortest={SAVED_BEFORE_SENT: (1, 2)},
    ),
    bug(
        "prepare-before-save",
        PreparesBeforeSaving,
        breaks=(SAVED_BEFORE_SENT,),
        bounds={"writes": 1},
        shortest={SAVED_BEFORE_SENT: (1, 2)},
    ),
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
        breaks=(ONE_VALUE_PER_NUMBER,),
        master=True,
        bounds={"proposers": 1, "crashes": 1, "firings": 2},
        shortest={ONE_VALUE_PER_NUMBER: (8, 262)},
    ),
    bug(
        "number-one-inherited",
        UsesNumberOneOfAnEarlierLife,
        breaks=(ONE_VALUE_PER_NUMBER,),
        master=True,
        plan={"faults": "cruel"},
        bounds={"writes": 0, "crashes": 1, "firings": 2, "elected": 1},
        shortest={ONE_VALUE_PER_NUMBER: (2, 15)},
    ),
    bug(
        "lease-guards-the-log",
        TrustsItsLeaseForTheLog,
        breaks=(VALUE_IS_SAFE,),
        master=True,
        # An Accept that leaves before its proposer's vote breaks another rule first.
        plan={"without": ("group-commit",)},
        bounds={"writes": 0},
        shortest={VALUE_IS_SAFE: (6, 40)},
    ),
    bug(
        "guessed-value",
        TakesItsValueForDecided,
        breaks=(AGREEMENT, RESOLVED_MEANS_CHOSEN, APPLIED_ONCE, ONE_VALUE_PER_NUMBER),
        master=True,
        bounds={"servers": 3, "proposers": 1, "writes": 1, "firings": 1, "elected": 1},
        unexplored=("group-commit", "forwarding"),
        shortest={AGREEMENT: (9, 13_616)},
    ),
    bug(
        "lease-from-learning",
        CountsFromLearning,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan={"faults": "cruel", "servers": 5},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest={ONE_READER: (12, 1_028)},
    ),
    bug(
        "lease-from-asking",
        CountsFromAsking,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan={"faults": "rough", "servers": 5},
        bounds={"servers": 3, "proposers": 2, "firings": 2, "elected": 1},
        unexplored=_QUICK,
        shortest={ONE_READER: (8, 13_906)},
    ),
    bug(
        "lease-from-catch-up",
        CountsFromCatchUp,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan={"faults": "cruel", "rate": 4.0},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest={ONE_READER: (12, 1_239)},
    ),
    bug(
        "lease-not-given-up",
        HandsOverWithItsLease,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        # With brevity the old master is usually the first to learn the link.
        plan={"operations": True, "without": ("brevity",)},
        bounds={"servers": 3, "links": 3, "elected": 1, "handovers": 1, "firings": 0},
        unexplored=_QUICK,
        shortest={ONE_READER: (9, 17_357)},
    ),
    bug(
        "lease-not-waited-out",
        ForgetsLeasesAtRestart,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan={"faults": "rough", "rate": 4.0},
        bounds={"writes": 0, "crashes": 1, "firings": 2},
        unexplored=_QUICK,
        shortest={ONE_READER: (12, 3_709)},
    ),
    bug(
        "lease-not-caught-up",
        ForgetsLeasesInCatchUp,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest={ONE_READER: (11, 927)},
    ),
    bug(
        "lease-respected-early",
        RespectsFromPrepare,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan={"variety": 214, "founded": True, "faults": "calm", "seconds": 10.0},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest={ONE_READER: (12, 1_504)},
    ),
    bug(
        "no-second-look",
        ReadsWithoutSecondLook,
        breaks=(LINEARIZABLE,),
        master=True,
        plan={"faults": "cruel", "seconds": 300.0, "rate": 2.0},
        bounds={"servers": 3, "proposers": 1, "writes": 1, "reads": 1, "firings": 0, "elected": 1},
        unexplored=(*_QUICK, "forwarding"),
        shortest={LINEARIZABLE: (8, 8_254)},
    ),
    bug(
        "read-past-a-link",
        ReadsPastTheLinkInFlight,
        breaks=(LINEARIZABLE,),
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
        breaks=(LINEARIZABLE,),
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
    bug(
        "early-vote-counted",
        CountsVotesWithoutTheirCondition,
        breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, ONE_VALUE_PER_NUMBER, AGREEMENT),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    bug(
        "early-vote-forgotten",
        ForgetsEarlyVotes,
        breaks=(VALUE_IS_SAFE, AGREEMENT, ONE_VALUE_PER_NUMBER, RESOLVED_MEANS_CHOSEN),
        master=True,
        plan=_WINDOWS,
        bounds=_WINDOW_OF_TWO,
        unexplored=("group-commit",),
        shortest={RESOLVED_MEANS_CHOSEN: (7, 1_420)},
    ),
    bug(
        "early-vote-skipped",
        ForgetsEarlyVotesInCatchUp,
        breaks=(VALUE_IS_SAFE, AGREEMENT),
        master=True,
        plan={**_WINDOWS, "without": ("replay",)},
        not_explored=_TOO_DEEP,
    ),
    bug(
        "void-vote-kept",
        KeepsVoidVotes,
        breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY, RESOLVED_MEANS_CHOSEN),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    bug(
        "late-accept-unchecked",
        AcceptsLateRequestsUnchecked,
        breaks=(ONE_VALUE_PER_NUMBER, AGREEMENT, NOTHING_ENDS_EARLY),
        master=True,
        plan={**_WINDOWS, "rate": 30.0},
        not_explored=_TOO_DEEP,
    ),
    bug(
        "late-request-wins",
        AcceptsLateRequestsDespitePromise,
        breaks=(PROMISE_KEPT, AGREEMENT),
        master=True,
        plan=_WINDOWS,
        bounds=_WINDOW_OF_TWO,
        unexplored=("group-commit",),
        shortest={PROMISE_KEPT: (8, 2_984)},
    ),
    bug(
        "early-vote-of-any-tag",
        CountsEarlyVotesOfAnyTag,
        breaks=(SAVED_BEFORE_SENT, RESOLVED_MEANS_CHOSEN, AGREEMENT),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    bug(
        "early-renewal-late",
        TimesEarlyRenewalsLate,
        breaks=(ONE_READER, LINEARIZABLE),
        master=True,
        plan=_WINDOWS,
        bounds={**_WINDOW_OF_TWO, "links": 4, "writes": 0, "firings": 1},
        unexplored=("group-commit",),
        shortest={ONE_READER: (13, 85_027)},
    ),
    bug(
        "seconds-counted-twice",
        CountsSecondsTwice,
        breaks=(NOTHING_ENDS_EARLY,),
        not_explored=_NO_TIME,
    ),
    bug(
        "no-retransmission",
        NeverRepeats,
        breaks=(PROGRESS,),
        plan={"faults": "rough"},
        not_explored=_NOTHING_COMES,
    ),
    bug(
        "backoff-in-step",
        BacksOffInStep,
        breaks=(PROGRESS,),
        plan={"faults": "none", "rate": 8.0, "seconds": 1.0},
        not_explored=_NOTHING_COMES,
    ),
    bug(
        "batch-without-timer",
        WaitsForCompany,
        breaks=(PROGRESS,),
        master=True,
        plan={"faults": "none", "seconds": 1.0},
        not_explored=_NOTHING_COMES,
    ),
)
