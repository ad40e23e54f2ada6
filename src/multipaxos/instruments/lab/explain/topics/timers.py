"""What a timer is for, and what follows when it fires."""

from collections.abc import Callable, Mapping

from multipaxos.composition import TIMERS
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.topics.leases import (
    why_election_fired,
    why_foreign_lease_fired,
    why_lease_timer_fired,
    why_lease_timer_set,
)
from multipaxos.instruments.lab.explain.topics.rounds import why_backoff_set
from multipaxos.trace.words.values import duration, name, number

_PURPOSES: Mapping[str, tuple[str, str]] = {
    "retransmit": ("retransmission", "to ask again if no quorum has answered by then"),
    "backoff": ("backoff", "to begin another round"),
    "takeover": ("takeover", "to finish what it accepted, if it hears no more about it"),
    "sync": ("sync", "to tell another server where it is"),
    "catch up": ("sync", "to ask for help again, if none has come"),
    "part": ("help", "to ask again for a missing part of a state"),
    "pinned snapshot": ("help", "to drop a state that it keeps for a server that is behind"),
    "forward": ("forward", "to send waiting requests to the master again"),
    "settle": ("early-send", "to save decided links, if no vote has forced a save by then"),
    "tell": ("brevity", "to tell the others what was decided, if no request does so first"),
    "own vote": ("early-send", "to vote itself, if the others' votes have not sufficed by then"),
    "rejoin": ("waiting", "to ask the others again where they are"),
    "vouch": ("forgot", "to ask the others again whether it has forgotten a vote"),
    "doubt": ("refuse-other-chain", "to weigh what the others say of their chain"),
    "upgrade": ("waiting", "to ask again whether all servers are of this version"),
    "expiry": ("chains-time", "to remove the next key that expires"),
    "compare": ("differs", "to send the others a digest of its state"),
    "founding grace": ("founded", "to listen for members of an existing chain until then"),
    "greeting": ("waiting", "to greet the others, whose files may not list it"),
    "foreign lease": ("foreign-lease", "to respect the master's lease until then"),
    "election": ("election", "to seek mastership, after a random wait"),
    "renewal": ("election", "to renew its lease before it ends"),
}
"""The rule that each timer serves, and what it is set for."""

_FIRED: Mapping[str, str] = {
    "retransmit": "No quorum has answered yet, so it asks again.",
    "backoff": "The wait after its lost round is over, so it begins another one.",
    "takeover": "It has heard nothing more about what it accepted.",
    "sync": "It is time to tell another server where it is.",
    "catch up": "No help has come; the next message that shows it is behind makes it ask again.",
    "part": "A part of the state has not come; it asks again.",
    "pinned snapshot": "Nobody has asked for the state in parts for a while.",
    "forward": "Requests still wait, so it sends them to the master again.",
    "settle": "No vote has forced it to save the decided links, so it saves them now.",
    "tell": "No request of its own has told the others what was decided, so it tells them now.",
    "own vote": "The others' votes have not sufficed in time, so it votes, too.",
    "rejoin": "Not enough have answered, so it asks again.",
    "vouch": "Not all have answered; from now on a quorum is enough.",
    "doubt": "It checks what the others have answered.",
    "upgrade": "Some servers are still of an older version, so it asks again.",
    "expiry": "If a key has expired, it proposes a link that removes it.",
    "compare": "If links were decided since, it sends the others a digest of its state.",
    "founding grace": "It has listened long enough for members of an existing chain.",
    "greeting": "It greets the others, in case one of them has lost its state.",
}


def why_timer_set(now: EventContext) -> Why:
    """Explain what a timer is set for."""
    timer = str(now.fields["timer"])
    if timer == "backoff":
        return why_backoff_set(now)
    if "hourglass" in timer:
        return why_lease_timer_set(now)
    purpose = _PURPOSES.get(timer)
    if purpose is None:
        return _why_of_a_strategy(timer)
    rule, words = purpose
    return rule, (
        f"{now.who} sets its timer {name(timer)!r} for {duration(now.fields['after'])} from now, "
        f"{words}."
    )


def why_timer_cancelled(now: EventContext) -> Why:
    """Explain why a timer is not needed any more."""
    timer = str(now.fields["timer"])
    purpose = _PURPOSES.get(timer)
    if "hourglass" in timer:
        purpose = ("lease-ended", "to know when a lease is over")
    if purpose is None:
        return _why_of_a_strategy(timer)
    rule, words = purpose
    return rule, (
        f"{now.who} had set its timer {name(timer)!r} {words}. It is no longer needed: no timer "
        "outlives its purpose."
    )


def why_timer_fired(now: EventContext) -> Why:
    """Explain what a timer that fires leads to."""
    timer = str(now.fields["timer"])
    special = _SPECIAL.get(timer)
    if special is not None:
        return special(now)
    if timer not in _PURPOSES:
        return _why_of_a_strategy(timer)
    rule, _ = _PURPOSES[timer]
    server = now.server
    driven = ""
    if timer in ("retransmit", "backoff") and server.round is not None:
        driven = f" Its round in link {server.link} was {number(server.round)}."
    return rule, f"The timer {name(timer)!r} of {now.who} has run out. {_FIRED[timer]}{driven}"


def _why_of_a_strategy(timer: str) -> Why:
    """Explain a timer that has no explanation of its own, by its docstring if that is known."""
    does = next((doc for known, doc in TIMERS.items() if known == timer), "").partition("\n")[0]
    if not does:
        return "strategy-timer", f"The timer {name(timer)!r} belongs to a user's strategy."
    return "strategy-timer", f"What the timer {name(timer)!r} does when it fires: {does}"


_SPECIAL: Mapping[str, Callable[[EventContext], Why]] = {
    "foreign lease": why_foreign_lease_fired,
    "election": why_election_fired,
    "renewal": why_election_fired,
    "left hourglass": why_lease_timer_fired,
    "right hourglass": why_lease_timer_fired,
}
