"""The bugs of a chain and its servers: memory, masters, leases, reads, requests, progress."""

from collections.abc import Mapping

from multipaxos.instruments.bugs.bug import Bug, Counterexample
from multipaxos.instruments.bugs.catching_up import SendsPartsOfAnotherSnapshot
from multipaxos.instruments.bugs.early_votes import (
    AcceptsLateRequestsDespitePromise,
    AcceptsLateRequestsUnchecked,
    CountsVotesWithoutTheirCondition,
    ForgetsEarlyVotes,
    ForgetsEarlyVotesInCatchUp,
    KeepsVoidVotes,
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
from multipaxos.instruments.bugs.progress import BacksOffInStep, NeverRepeats
from multipaxos.instruments.bugs.reads import (
    ReadsFromAnybody,
    ReadsPastTheLinkInFlight,
    ReadsWithoutSecondLook,
)
from multipaxos.instruments.bugs.requests import (
    ForgetsTheNewestClient,
    IgnoresRequestIDs,
    NotesAgeAnew,
)
from multipaxos.instruments.bugs.saving import SavesAfterSending, SavesHalf

_AGREEMENT = "I1 Agreement"
_ONE_VALUE = "I2 OneValuePerNumber"
_PROMISE = "I3 PromiseKept"
_SAFE = "I4 ValueIsSafe"
_QUORUMS = "I6 QuorumsIntersect"
_RESOLVED = "I7 ResolvedMeansChosen"
_SAVED = "I8 SavedBeforeSent"
_ONCE = "I9 AppliedOnce"
_READER = "I10 OneReader"
_LINEARIZABLE = "I11 Linearizable"
_PROGRESS = "I12 Progress"
_EARLY = "I13 NothingEndsEarly"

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
_QUICK = ("brevity", "group-commit")
"""These add many states, but no new way to win or lose a lease."""

BUGS_OF_CHAINS = (
    Bug(
        name="memory-not-waited-out",
        culprit=VotesAtOnce,
        mixin=VotesAtOnce,
        breaks=(_PROMISE, _SAFE, _AGREEMENT),
        plan={"faults": "cruel"},
        bounds={"losses": 1, "writes": 1, "firings": 0},
        shortest=(Counterexample(breaks=_PROMISE, steps=4, states=16),),
    ),
    Bug(
        name="change-counts-early",
        culprit=ChangesAtOnce,
        mixin=ChangesAtOnce,
        breaks=(_RESOLVED, _SAFE, _AGREEMENT, _PROGRESS),
        plan={"faults": "cruel", "spares": 2, "servers": 1},
        bounds={"joins": 1, "leaves": 1, "links": 3, "writes": 0, "firings": 0},
        shortest=(Counterexample(breaks=_RESOLVED, steps=4, states=5),),
    ),
    Bug(
        name="votes-before-named",
        culprit=VotesBeforeItIsNamed,
        mixin=VotesBeforeItIsNamed,
        breaks=(_QUORUMS, _RESOLVED, _SAVED, _AGREEMENT, _PROGRESS),
        plan={"faults": "cruel", "spares": 2},
        bounds={"joins": 1, "leaves": 1, "writes": 1, "firings": 0},
        shortest=(Counterexample(breaks=_RESOLVED, steps=3, states=7),),
    ),
    Bug(
        name="saved-after-sent",
        culprit=SavesAfterSending,
        mixin=SavesAfterSending,
        breaks=(_SAVED,),
        bounds={"writes": 1},
        shortest=(Counterexample(breaks=_SAVED, steps=1, states=2),),
    ),
    Bug(
        name="saved-by-halves",
        culprit=SavesHalf,
        mixin=SavesHalf,
        breaks=(_ONCE,),
        bounds={"writes": 1},
        shortest=(Counterexample(breaks=_ONCE, steps=5, states=7),),
    ),
    Bug(
        name="vote-saved-later",
        culprit=SavesVotesWithTheirLink,
        mixin=SavesVotesWithTheirLink,
        breaks=(_SAVED,),
        bounds={"writes": 1},
        shortest=(Counterexample(breaks=_SAVED, steps=1, states=2),),
    ),
    Bug(
        name="prepare-before-save",
        culprit=PreparesBeforeSaving,
        mixin=PreparesBeforeSaving,
        breaks=(_SAVED,),
        bounds={"writes": 1},
        shortest=(Counterexample(breaks=_SAVED, steps=1, states=2),),
    ),
    Bug(
        name="vote-left-behind",
        culprit=OvertakesTheDecidingVote,
        mixin=OvertakesTheDecidingVote,
        breaks=(_RESOLVED, _SAVED),
        master=True,
        plan={"variety": 18, "faults": "cruel", "founded": True, "rate": 15.0, "seconds": 8.0},
        bounds={"writes": 1, "crashes": 1, "firings": 0, "elected": 1},
        unexplored=("brevity",),
        shortest=(Counterexample(breaks=_RESOLVED, steps=4, states=452),),
    ),
    Bug(
        name="number-one-for-all",
        culprit=TakesNumberOne,
        mixin=TakesNumberOne,
        breaks=(_ONE_VALUE, _SAFE, _AGREEMENT),
        bounds={"writes": 2},
        shortest=(Counterexample(breaks=_ONE_VALUE, steps=2, states=6),),
    ),
    Bug(
        name="number-one-twice",
        culprit=UsesNumberOneTwice,
        mixin=UsesNumberOneTwice,
        breaks=(_ONE_VALUE,),
        master=True,
        bounds={"proposers": 1, "crashes": 1, "firings": 2},
        shortest=(Counterexample(breaks=_ONE_VALUE, steps=8, states=262),),
    ),
    Bug(
        name="number-one-inherited",
        culprit=UsesNumberOneOfAnEarlierLife,
        mixin=UsesNumberOneOfAnEarlierLife,
        breaks=(_ONE_VALUE,),
        master=True,
        plan={"faults": "cruel"},
        bounds={"writes": 0, "crashes": 1, "firings": 2, "elected": 1},
        shortest=(Counterexample(breaks=_ONE_VALUE, steps=2, states=15),),
    ),
    Bug(
        name="lease-guards-the-log",
        culprit=TrustsItsLeaseForTheLog,
        mixin=TrustsItsLeaseForTheLog,
        breaks=(_SAFE,),
        master=True,
        # An Accept that leaves before its proposer's vote breaks another rule first.
        plan={"without": ("group-commit",)},
        bounds={"writes": 0},
        shortest=(Counterexample(breaks=_SAFE, steps=6, states=40),),
    ),
    Bug(
        name="guessed-value",
        culprit=TakesItsValueForDecided,
        mixin=TakesItsValueForDecided,
        breaks=(_AGREEMENT, _RESOLVED, _ONCE),
        master=True,
        bounds={"servers": 3, "proposers": 1, "writes": 1, "firings": 1, "elected": 1},
        unexplored=("group-commit", "forwarding"),
        shortest=(Counterexample(breaks=_AGREEMENT, steps=9, states=13_616),),
    ),
    Bug(
        name="lease-from-learning",
        culprit=CountsFromLearning,
        mixin=CountsFromLearning,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        plan={"faults": "cruel", "servers": 5},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=12, states=1_028),),
    ),
    Bug(
        name="lease-from-asking",
        culprit=CountsFromAsking,
        mixin=CountsFromAsking,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        plan={"faults": "rough", "servers": 5},
        bounds={"servers": 3, "proposers": 2, "firings": 2, "elected": 1},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=8, states=13_906),),
    ),
    Bug(
        name="lease-from-catch-up",
        culprit=CountsFromCatchUp,
        mixin=CountsFromCatchUp,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        plan={"faults": "cruel", "rate": 4.0},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=12, states=1_239),),
    ),
    Bug(
        name="lease-not-given-up",
        culprit=HandsOverWithItsLease,
        mixin=HandsOverWithItsLease,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        # With brevity the old master is usually the first to learn the link.
        plan={"operations": True, "without": ("brevity",)},
        bounds={"servers": 3, "links": 3, "elected": 1, "handovers": 1, "firings": 0},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=9, states=17_357),),
    ),
    Bug(
        name="lease-not-waited-out",
        culprit=ForgetsLeasesAtRestart,
        mixin=ForgetsLeasesAtRestart,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        plan={"faults": "rough", "rate": 4.0},
        bounds={"writes": 0, "crashes": 1, "firings": 2},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=12, states=3_709),),
    ),
    Bug(
        name="lease-not-caught-up",
        culprit=ForgetsLeasesInCatchUp,
        mixin=ForgetsLeasesInCatchUp,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=11, states=927),),
    ),
    Bug(
        name="lease-respected-early",
        culprit=RespectsFromPrepare,
        mixin=RespectsFromPrepare,
        breaks=(_READER, _LINEARIZABLE),
        master=True,
        plan={"variety": 214, "founded": True, "faults": "calm", "seconds": 10.0},
        bounds={"writes": 0, "firings": 2},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_READER, steps=12, states=1_504),),
    ),
    Bug(
        name="no-second-look",
        culprit=ReadsWithoutSecondLook,
        mixin=ReadsWithoutSecondLook,
        breaks=(_LINEARIZABLE,),
        master=True,
        plan={"faults": "cruel", "seconds": 300.0, "rate": 2.0},
        bounds={"servers": 3, "proposers": 1, "writes": 1, "reads": 1, "firings": 0, "elected": 1},
        unexplored=(*_QUICK, "forwarding"),
        shortest=(Counterexample(breaks=_LINEARIZABLE, steps=8, states=8_254),),
    ),
    Bug(
        name="read-past-a-link",
        culprit=ReadsPastTheLinkInFlight,
        mixin=ReadsPastTheLinkInFlight,
        breaks=(_LINEARIZABLE,),
        master=True,
        # With brevity the proposer is the first to learn what was chosen, nearly always.
        plan={"faults": "rough", "rate": 30.0, "without": ("brevity",)},
        bounds={"writes": 1, "reads": 1, "firings": 0, "elected": 1},
        unexplored=_QUICK,
        shortest=(Counterexample(breaks=_LINEARIZABLE, steps=6, states=597),),
    ),
    Bug(
        name="read-from-anybody",
        culprit=ReadsFromAnybody,
        mixin=ReadsFromAnybody,
        breaks=(_LINEARIZABLE,),
        plan={"faults": "rough", "rate": 4.0},
        bounds={"writes": 1, "reads": 1},
        shortest=(Counterexample(breaks=_LINEARIZABLE, steps=6, states=29),),
    ),
    Bug(
        name="retry-without-id",
        culprit=IgnoresRequestIDs,
        mixin=IgnoresRequestIDs,
        breaks=(_ONCE, _LINEARIZABLE),
        bounds={"writes": 1, "retries": 1},
        shortest=(Counterexample(breaks=_ONCE, steps=10, states=53),),
    ),
    Bug(
        name="age-of-newest-try",
        culprit=NotesAgeAnew,
        mixin=NotesAgeAnew,
        breaks=(_ONCE, _LINEARIZABLE),
        plan={"state": "dictionary", "sessions": 2, "clients": 20, "rate": 10.0},
        bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1, "crashes": 1},
        shortest=(Counterexample(breaks=_ONCE, steps=17, states=1_897),),
    ),
    Bug(
        name="newest-client-lost",
        culprit=ForgetsTheNewestClient,
        mixin=ForgetsTheNewestClient,
        breaks=(_ONCE, _LINEARIZABLE),
        plan={"sessions": 2, "clients": 6},
        bounds={"links": 3, "writes": 2, "retries": 1, "sessions": 1},
        shortest=(Counterexample(breaks=_ONCE, steps=11, states=217),),
    ),
    Bug(
        name="mixed-snapshots",
        culprit=SendsPartsOfAnotherSnapshot,
        mixin=SendsPartsOfAnotherSnapshot,
        breaks=(_ONCE,),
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
    Bug(
        name="early-vote-counted",
        culprit=CountsVotesWithoutTheirCondition,
        mixin=CountsVotesWithoutTheirCondition,
        breaks=(_SAVED, _RESOLVED, _ONE_VALUE, _AGREEMENT),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="early-vote-forgotten",
        culprit=ForgetsEarlyVotes,
        mixin=ForgetsEarlyVotes,
        breaks=(_SAFE, _AGREEMENT, _ONE_VALUE),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="early-vote-skipped",
        culprit=ForgetsEarlyVotesInCatchUp,
        mixin=ForgetsEarlyVotesInCatchUp,
        breaks=(_SAFE, _AGREEMENT),
        master=True,
        plan={**_WINDOWS, "without": ("replay",)},
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="void-vote-kept",
        culprit=KeepsVoidVotes,
        mixin=KeepsVoidVotes,
        breaks=(_ONE_VALUE, _AGREEMENT, _EARLY),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="late-accept-unchecked",
        culprit=AcceptsLateRequestsUnchecked,
        mixin=AcceptsLateRequestsUnchecked,
        breaks=(_ONE_VALUE, _AGREEMENT, _EARLY),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="late-request-wins",
        culprit=AcceptsLateRequestsDespitePromise,
        mixin=AcceptsLateRequestsDespitePromise,
        breaks=(_PROMISE, _AGREEMENT),
        master=True,
        plan=_WINDOWS,
        not_explored=_TOO_DEEP,
    ),
    Bug(
        name="seconds-counted-twice",
        culprit=CountsSecondsTwice,
        mixin=CountsSecondsTwice,
        breaks=(_EARLY,),
        not_explored=_NO_TIME,
    ),
    Bug(
        name="no-retransmission",
        culprit=NeverRepeats,
        mixin=NeverRepeats,
        breaks=(_PROGRESS,),
        plan={"faults": "rough"},
        not_explored=_NOTHING_COMES,
    ),
    Bug(
        name="backoff-in-step",
        culprit=BacksOffInStep,
        mixin=BacksOffInStep,
        breaks=(_PROGRESS,),
        plan={"faults": "none", "rate": 8.0, "seconds": 1.0},
        not_explored=_NOTHING_COMES,
    ),
)
