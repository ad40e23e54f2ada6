"""The bugs of single-decree Paxos: of its proposers, acceptors, learners and quorums."""

from multipaxos.instruments.bugs.acceptors import (
    AcceptsAboveItsPromise,
    AcceptsAnything,
    PromisesWithoutRecord,
    PromisesWithoutReport,
)
from multipaxos.instruments.bugs.bug import Model, bug
from multipaxos.instruments.bugs.learners import ResolvesAtOnce, TakesAnyRoundForItsNewest
from multipaxos.instruments.bugs.memory import ForgetsItsAcceptance, ForgetsItsPromise
from multipaxos.instruments.bugs.proposers import (
    AdoptsAnyValue,
    ChangesItsMind,
    CountsPromisesTwice,
    ForgetsItsNumbers,
    KeepsItsOwnValue,
    SkipsPhaseOne,
)
from multipaxos.instruments.bugs.quorums import EitherMembership, HalfIsEnough, PromisesOfTooFew
from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    AGREEMENT,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
    RESOLVED_MEANS_CHOSEN,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)

BUGS_OF_DECISIONS = (
    bug("no-phase-one", SkipsPhaseOne, shortest={VALUE_IS_SAFE: (1, 2), AGREEMENT: (4, 33)}),
    bug(
        "changed-mind",
        ChangesItsMind,
        plan={"faults": "rough", "rate": 4.0},
        shortest={ONE_VALUE_PER_NUMBER: (8, 2_260), AGREEMENT: (9, 5_192)},
    ),
    bug(
        "forgotten-numbers",
        ForgetsItsNumbers,
        breaks=(ONE_VALUE_PER_NUMBER, SAVED_BEFORE_SENT, AGREEMENT),
        bounds={"proposers": 1, "rounds": 2, "crashes": 1},
        shortest={ONE_VALUE_PER_NUMBER: (9, 792), AGREEMENT: (11, 1_655)},
    ),
    bug(
        "own-value",
        KeepsItsOwnValue,
        plan={"faults": "rough", "rate": 4.0},
        shortest={VALUE_IS_SAFE: (6, 328), AGREEMENT: (8, 2_007)},
    ),
    bug(
        "any-value",
        AdoptsAnyValue,
        plan={"faults": "cruel", "servers": 5, "rate": 4.0},
        bounds={"rounds": 2},
        shortest={VALUE_IS_SAFE: (9, 74_833)},
    ),
    bug(
        "doubled-promise",
        CountsPromisesTwice,
        shortest={VALUE_IS_SAFE: (2, 4), AGREEMENT: (6, 839)},
    ),
    bug(
        "silent-promise",
        PromisesWithoutReport,
        plan={"faults": "rough", "rate": 4.0},
        shortest={VALUE_IS_SAFE: (6, 314), AGREEMENT: (8, 1_741)},
    ),
    bug(
        "forgetful-acceptor",
        PromisesWithoutRecord,
        shortest={SAVED_BEFORE_SENT: (1, 2), VALUE_IS_SAFE: (3, 11), AGREEMENT: (8, 2_186)},
    ),
    bug(
        "gullible-acceptor",
        AcceptsAnything,
        shortest={PROMISE_KEPT: (5, 108), VALUE_IS_SAFE: (6, 403), AGREEMENT: (8, 2_682)},
    ),
    bug("promise-left-behind", AcceptsAboveItsPromise, shortest={ACCEPTED_WITHIN_PROMISE: (4, 37)}),
    bug(
        "one-promise-of-three",
        PromisesOfTooFew,
        shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (4, 141)},
    ),
    bug(
        "half-is-enough",
        HalfIsEnough,
        plan={"faults": "rough", "servers": 4},
        bounds={"servers": 4},
        shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (8, 8_385)},
    ),
    bug(
        "either-membership",
        EitherMembership,
        breaks=(QUORUMS_INTERSECT, AGREEMENT, PROGRESS),
        plan={"faults": "rough", "servers": 5},
        bounds={"servers": 5},
        shortest={QUORUMS_INTERSECT: (0, 1), AGREEMENT: (9, 59_704)},
    ),
    bug(
        "resolved-at-once",
        ResolvesAtOnce,
        shortest={RESOLVED_MEANS_CHOSEN: (3, 11), AGREEMENT: (6, 340)},
    ),
    bug(
        "late-vote-misread",
        TakesAnyRoundForItsNewest,
        model=Model.CHAIN,
        breaks=(ONE_VALUE_PER_NUMBER, RESOLVED_MEANS_CHOSEN, AGREEMENT, ONE_READER),
        master=True,
        # In this variety, votes arrive late and proposers do not wait for them.
        plan={
            "variety": 61,
            "founded": True,
            "faults": "calm",
            "servers": 5,
            "clients": 8,
            "rate": 15.0,
            "seconds": 4.0,
        },
        not_explored=(
            "a proposer must start over with another value, then receive the votes of its previous "
            "round. That is too deep for the explorer; multipaxos simulate gets there."
        ),
    ),
    bug(
        "forgotten-promise",
        ForgetsItsPromise,
        plan={"faults": "cruel", "rate": 4.0},
        bounds={"crashes": 1},
        shortest={PROMISE_KEPT: (2, 4), VALUE_IS_SAFE: (4, 57), AGREEMENT: (9, 12_670)},
    ),
    bug(
        "forgotten-acceptance",
        ForgetsItsAcceptance,
        plan={"faults": "cruel", "rate": 4.0},
        bounds={"crashes": 1},
        shortest={SAVED_BEFORE_SENT: (4, 49), VALUE_IS_SAFE: (7, 1_338), AGREEMENT: (9, 8_661)},
    ),
)
