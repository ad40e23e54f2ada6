"""Deliberate bugs for beginners, each with a short simulator script that ends in a violation."""

from typing import NamedTuple


class BugDemo(NamedTuple):
    """A scenario *script*, and a *description* of what goes wrong when buggy servers run it."""

    description: str
    script: str


_ONLY_A_ACCEPTS_X = "propose A x\ndeliver A->B Prepare, B->A Promise"
_X_IS_CHOSEN = f"{_ONLY_A_ACCEPTS_X}, A->B Accept"
_C_GETS_Y_ACCEPTED = "propose C y\ndeliver C->B Prepare, B->C Promise, C->B Accept"

BEGINNER_DEMOS = {
    "no-phase-one": BugDemo(
        "Two values are chosen. C asks for no promises, so it never hears of x.",
        "propose A x\ndeliver A->B Accept\npropose C y\ndeliver C->B Accept",
    ),
    "own-value": BugDemo(
        "Two values are chosen. B's promise reports x, but C proposes y all the same.",
        f"{_X_IS_CHOSEN}\n{_C_GETS_Y_ACCEPTED}",
    ),
    "any-value": BugDemo(
        "Two values are chosen. C falls silent, so B starts a round. B hears of y under 2.C, "
        "then of x under the lower 2.A, and takes the last one reported.",
        f"""{_ONLY_A_ACCEPTS_X}
        {_C_GETS_Y_ACCEPTED}
        fire B takeover
        deliver B->A Prepare, A->B Promise, B->A Accept""",
    ),
    "doubled-promise": BugDemo(
        "Two values are chosen. C repeats its Prepare, also to itself, and takes its own two "
        "promises for a majority.",
        f"{_X_IS_CHOSEN}\npropose C y\nfire C retransmit\ndeliver C->B Accept",
    ),
    "gullible-acceptor": BugDemo(
        "Two values are chosen. B has promised 2.C, and still accepts the lower 2.A.",
        f"{_ONLY_A_ACCEPTS_X}\n{_C_GETS_Y_ACCEPTED}, A->B Accept",
    ),
    "half-is-enough": BugDemo(
        "Two values are chosen. The two halves have no server in common.",
        f"""servers A B C D
        partition A B | C D
        {_X_IS_CHOSEN}
        propose C y
        deliver C->D Prepare, D->C Promise, C->D Accept""",
    ),
    "forgotten-acceptance": BugDemo(
        "Two values are chosen. B saved x, but does not load it when it restarts, so it reports "
        "nothing to C.",
        f"{_X_IS_CHOSEN}\ncrash B\nrestart B\n{_C_GETS_Y_ACCEPTED}",
    ),
    "resolved-at-once": BugDemo(
        "A write is lost. A tells its client that x is in link 1, but y is chosen for that link.",
        f"{_ONLY_A_ACCEPTS_X}\ncrash A\n{_C_GETS_Y_ACCEPTED}",
    ),
    "retry-without-id": BugDemo(
        "A write counts twice. Ann adds 1 to 0, gets no answer, asks again, and is told 2.",
        """state dictionary
        ask A INCR n as ann/1
        deliver A->B Prepare, B->A Promise, A->B Accept, A->B Accepted, A->C Accepted, B->C Accepted
        crash A
        ask B INCR n as ann/1
        deliver B->C Prepare, C->B Promise, B->C Accept, C->B Accepted""",
    ),
    "read-from-anybody": BugDemo(
        "A read is stale. The write of y is confirmed, but A has missed it, and still answers x.",
        f"""{_X_IS_CHOSEN}, B->A Accepted, A->B Accepted, A->C Accepted, B->C Accepted
        {_C_GETS_Y_ACCEPTED}, B->C Accepted
        read A""",
    ),
}
"""The demos by bug name, in the order in which to study them."""
