"""
The names of all invariants, each with a one-line statement of its rule.

Violation messages begin with these names, and each injectable bug lists the names that it breaks.
I15 to I18 and I22 are checked only in simulations with Redis clients. I19, I21 and I23 are checked
only in simulations with an operator, and I24 only in those with the strategy ``local-copies``.

Assertions and docstrings cite five more names:

- MastersNumber: only the named master uses proposal number 1.
- VotesNotForgotten: a server never votes where it may have forgotten a vote.
- NeverEarly: a timer never fires early by the server's clock.
- TimeGoesForward: virtual time skips no scheduled action.
- OneProcessOneFile: only one process uses a state file.
"""

from collections.abc import Mapping
from types import MappingProxyType

AGREEMENT = "I1 Agreement"
ONE_VALUE_PER_NUMBER = "I2 OneValuePerNumber"
PROMISE_KEPT = "I3 PromiseKept"
VALUE_IS_SAFE = "I4 ValueIsSafe"
ACCEPTED_WITHIN_PROMISE = "I5 AcceptedWithinPromise"
QUORUMS_INTERSECT = "I6 QuorumsIntersect"
RESOLVED_MEANS_CHOSEN = "I7 ResolvedMeansChosen"  # To resolve a link is to learn its value.
SAVED_BEFORE_SENT = "I8 SavedBeforeSent"
APPLIED_ONCE = "I9 AppliedOnce"
ONE_READER = "I10 OneReader"
LINEARIZABLE = "I11 Linearizable"
PROGRESS = "I12 Progress"
NOTHING_ENDS_EARLY = "I13 NothingEndsEarly"  # About TTLs, which run on the chain's own clock.
STEPS_ALLOWED = "I14 StepsAllowed"  # Refinement of the formal specification.
ONE_TAKER = "I15 OneTaker"  # About blocking pops, such as BLPOP.
NO_GAP = "I16 NoGap"
NO_SILENT_WAIT = "I17 NoSilentWait"
NO_INTERRUPTION = "I18 NoInterruption"  # About the clients of our Redis proxy.
ONE_CHAIN = "I19 OneChain"  # A restore, or a forced recovery, starts a successor chain.
NOTHING_AFTER_REMOVAL = "I20 NothingAfterRemoval"
HARMLESS_COPY = "I21 HarmlessCopy"  # A copy is an independent cluster, made from a backup.
NO_NEEDLESS_WAIT = "I22 NoNeedlessWait"
NEWEST_USERS = "I23 NewestUsers"  # The users' file holds the logins and their access rights.
FRESH_COPIES = "I24 FreshCopies"  # About the values that processes keep in their own memory.

RULES: Mapping[str, str] = MappingProxyType(
    {
        AGREEMENT: "one value is chosen for each link",
        ONE_VALUE_PER_NUMBER: "one value travels under each proposal number",
        PROMISE_KEPT: "no acceptor lowers its promise or votes below it, also across restarts",
        VALUE_IS_SAFE: "the value of an accept request is safe at its number",
        ACCEPTED_WITHIN_PROMISE: "the accepted number is at most the promised one",
        QUORUMS_INTERSECT: "every quorum that promises meets every quorum that accepts",
        RESOLVED_MEANS_CHOSEN: "what a server resolves was chosen",
        SAVED_BEFORE_SENT: "state is durable before the message that reveals it",
        APPLIED_ONCE: "links are applied in order, each once, and each request once",
        ONE_READER: "at most one server believes at one instant that it may answer reads alone",
        LINEARIZABLE: "what the clients saw fits one order of single steps",
        PROGRESS: "once the faults stop, every request is answered",
        NOTHING_ENDS_EARLY: "between two links, the chain's time outruns no clock",
        STEPS_ALLOWED: "a server takes only steps that the proved rules allow",
    }
)
"""The rule that each name stands for, in the order of their numbers."""

CONSEQUENCES: Mapping[str, str] = MappingProxyType(
    {
        AGREEMENT: "two different values are chosen",
        ONE_VALUE_PER_NUMBER: "one number is used for two values",
        PROMISE_KEPT: "an acceptor breaks its promise",
        VALUE_IS_SAFE: "a proposer asks for a value although another may have been chosen",
        ACCEPTED_WITHIN_PROMISE: "an acceptor accepts a number without promising it",
        QUORUMS_INTERSECT: "two quorums have no server in common",
        RESOLVED_MEANS_CHOSEN: "a server declares a value chosen that no majority has accepted",
        SAVED_BEFORE_SENT: "a server sends an answer that it would not remember after a crash",
        APPLIED_ONCE: "a server does not apply each request exactly once",
        ONE_READER: "two masters answer reads alone at the same time",
        LINEARIZABLE: "a client gets a result that cannot be right",
        PROGRESS: "nothing more is chosen",
        NOTHING_ENDS_EARLY: "something expires too early",
        STEPS_ALLOWED: "a server breaks a rule that the proof needs",
    }
)
"""What goes wrong when each is violated, for readers who do not know the names."""

SINGLE_DECREE_INVARIANTS = frozenset(
    {
        AGREEMENT,
        ONE_VALUE_PER_NUMBER,
        PROMISE_KEPT,
        VALUE_IS_SAFE,
        ACCEPTED_WITHIN_PROMISE,
        RESOLVED_MEANS_CHOSEN,
        SAVED_BEFORE_SENT,
    }
)
"""The invariants that a single instance of Paxos can break."""

INVARIANT_NAMES: tuple[str, ...] = tuple(RULES)
"""All invariants of the chain, I1 first."""

ALL_RULES: Mapping[str, str] = MappingProxyType(
    {
        **RULES,
        ONE_TAKER: "an element goes to one caller, or stays for the next",
        NO_GAP: "a subscriber gets each message once and in order, or is disconnected",
        NO_SILENT_WAIT: "while a majority serves, a client gets what it waits for, or is sent away",
        NO_INTERRUPTION: "a proxy's client gets no error, and stays connected",
        ONE_CHAIN: "the servers of a chain stop once they can reach its successor",
        NOTHING_AFTER_REMOVAL: "a server that is no member gets no data from after its removal",
        HARMLESS_COPY: "a copy stops no server of the original",
        NO_NEEDLESS_WAIT: "a request waits only for what the manual says, and no longer",
        NEWEST_USERS: "all members end up with the newest users' file, and keep it",
        FRESH_COPIES: "once a write is answered, no process may use a copy from before it",
    }
)
"""RULES, plus the rules for Redis clients, operators and copies, which the browser UI omits."""
