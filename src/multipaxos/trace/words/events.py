"""
Describes events, for the console, scenarios, diagrams and the lab.

Protocol events carry their own ``text``; the table overrides it only where necessary.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.errors import capitalized
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.words.messages import describe_message, label, told
from multipaxos.trace.words.values import (
    NAMES_MAX,
    NOTHING,
    SENTENCE_LENGTH_MAX,
    brief,
    brief_name,
    call,
    clipped,
    decided,
    describe_link,
    describe_result,
    duration,
    joined,
    links_in_words,
    name,
    number,
    printable,
    request_name,
    state,
    text,
    value,
    who_has,
)

REASON_LENGTH_MAX = 200
PAIRS_MAX = NAMES_MAX * (NAMES_MAX - 1)
"""The limit on blocked pairs shown, which is enough for NAMES_MAX servers."""


Fields: TypeAlias = Mapping[str, Any]


def _text(fields: Fields) -> str:
    return text(fields["text"])


@dataclass(frozen=True, slots=True, kw_only=True)
class Words:
    """
    The descriptions of one kind of event.

    *line* follows the server's name in a listing: ``gives up 2.A: too many refuse it``. It defaults
    to the event's own text. *note* is a short label for diagrams; without one, a diagram shows the
    event differently or not at all. *sentence* must make sense on its own, and defaults to the
    line.
    """

    line: Callable[[Fields], str] = _text
    note: Callable[[Fields], str | None] | None = None
    sentence: Callable[[str, Fields], str] | None = None


def sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    """Describe *event*, in a cluster of these *servers*, in one sentence."""
    return clipped(_sentence(event, servers), SENTENCE_LENGTH_MAX)


def _sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    fields, server = event.fields, name(event.server)
    if event.kind == "wires":
        return _wires(fields, servers)
    words = EVENTS.get(event.kind)
    if words is None:
        return f"{server}: {name(event.kind)}."
    if words.sentence is not None:
        return words.sentence(server, fields)
    return f"{server} {words.line(fields).removesuffix('.')}."


def _wires(fields: Fields, servers: Sequence[str]) -> str:
    pairs = fields["blocked"][:PAIRS_MAX]
    named = sorted({uid for pair in pairs for uid in pair})
    words = wires_in_words(pairs, list(dict.fromkeys([*servers[:NAMES_MAX], *named])))
    # Other descriptions start with a server's name, which must keep its case.
    is_capital = words.startswith(("the partition", "partition:"))
    return f"{capitalized(words) if is_capital else words}."


# -- processes, disks and clocks -------------------------------------------------------------------


def _always(said: str, note: str | None = None) -> Words:
    return Words(line=lambda _: said, note=lambda _: note or said)


def _alike(say: Callable[[Fields], str]) -> Words:
    return Words(line=say, note=say)


def _trace(_server: str, fields: Fields) -> str:
    return f"A trace begins: {name(fields['engine'])}, servers {joined(fields['servers'])}."


def _started(fields: Fields) -> str:
    return "starts from its disk" if fields["memory"] else "starts without memory"


_DISK = {
    "full": "has a full disk",
    "mended": "has a disk that works again",
    "lost writes": "loses what its disk had not synced",
    "torn write": "has half a write on its disk",
    "failing": "has a failing disk",
}


def _disk(fields: Fields) -> str:
    return _DISK.get(fields["fault"], f"has a disk fault: {name(fields['fault'])}")


# -- messages --------------------------------------------------------------------------------------


def wires_in_words(blocked: Sequence[Sequence[str]], servers: Collection[str]) -> str:
    """Describe the *blocked* pairs: as groups if they form a clean partition, else one by one."""
    # A server's messages to itself do not use the network.
    pairs = {(sender, receiver) for sender, receiver in blocked if sender != receiver}
    if not pairs:
        return "the partition is healed: everybody reaches everybody"
    groups = _groups(servers, pairs)
    between = {
        (one, other) for group in groups for one in group for other in servers if other not in group
    }
    if pairs == between:
        return "partition: " + " | ".join(" ".join(map(brief_name, group)) for group in groups)
    both = sorted(pair for pair in pairs if pair[0] < pair[1] and pair[::-1] in pairs)
    one_way = sorted(pair for pair in pairs if pair[::-1] not in pairs)
    said = [f"{brief_name(one)} and {brief_name(other)} are cut off" for one, other in both]
    said += [f"{brief_name(one)} does not reach {brief_name(other)}" for one, other in one_way]
    return ", ".join(said)


def _groups(servers: Collection[str], blocked: Collection[tuple[str, str]]) -> list[list[str]]:
    # The groups are the weakly connected components.
    left, groups = list(servers), []
    while left:
        group = [left.pop(0)]
        for member in group:
            near = [
                uid for uid in left if (member, uid) not in blocked or (uid, member) not in blocked
            ]
            group += near
            left = [uid for uid in left if uid not in near]
        groups.append([uid for uid in servers if uid in group])
    return groups


def why_refused(fields: Fields) -> str:
    """Return only the reason from the *fields* of a ``refused`` event."""
    return printable(str(fields["text"]).partition(": ")[2])


def describe_refusal(
    fields: Fields,
    describe: Callable[[Mapping[str, Any]], str] = describe_message,
) -> str:
    """Describe the ``refused`` event with these *fields*."""
    message, sender = describe(fields["message"]), printable(str(fields["sender"]))
    return f"refuses {message} of {sender}: {why_refused(fields)}"


def describe_strange_datagram(fields: Fields) -> str:
    """Describe the ``datagram refused`` event with these *fields*."""
    reason = printable(str(fields["reason"]), length_max=REASON_LENGTH_MAX)
    return f"dropped traffic with {printable(str(fields['address']))}: {reason}"


def how_resolved(fields: Fields) -> str:
    """Describe how the server of a ``resolved`` or ``learned`` event knows what was chosen."""
    if "told_by" in fields:
        return f"told by {name(fields['told_by'])}"
    if fields["acceptors"]:
        return f"accepted by {', '.join(printable(str(uid)) for uid in fields['acceptors'])}"
    # A server that is told that the proposal it accepted was chosen counts no votes.
    return f"told that {name(fields['proposal_id'])} was chosen"


def _between(fields: Fields) -> tuple[str, str, str]:
    return name(fields["sender"]), name(fields["receiver"]), label(fields["message"])


def _delivered(_server: str, fields: Fields) -> str:
    sender, receiver, message = _between(fields)
    return f"{receiver} gets from {sender}, about link {fields['instance']}: {message}."


def _dropped(_server: str, fields: Fields) -> str:
    sender, receiver, message = _between(fields)
    why = "" if fields["reason"] == "lost" else f" ({text(fields['reason'], 100)})"
    return f"Lost on its way from {sender} to {receiver}{why}: {message}."


def _duplicated(_server: str, fields: Fields) -> str:
    sender, receiver, message = _between(fields)
    return f"The network copies {message} of {sender}: one more comes to {receiver}."


# -- votes and what they decide --------------------------------------------------------------------


def _saved(fields: Fields) -> str:
    promised, accepted = fields["promised"], fields["accepted"]
    words = ["nothing promised" if promised == NOTHING else f"promised {number(promised)}"]
    if accepted != NOTHING:
        words.append(f"accepted {number(accepted)} {describe_link(fields['value'])}")
    if fields["votes_from"] > fields["instance"]:
        words.append(f"votes from link {fields['votes_from']}")
    return f"saves: at link {fields['instance']}, {', '.join(words)}"


def _saved_in_full(server: str, fields: Fields) -> str:
    numbers = [one["number"] for one in fields["decided"]]
    closed = f"; decided since the last save: {links_in_words(numbers)}" if numbers else ""
    return f"{server} {_saved(fields)}{closed}."


def _promised(server: str, fields: Fields) -> str:
    proposal_id, accepted = number(fields["proposal_id"]), number(fields["accepted_id"])
    return (
        f"{server} promises {proposal_id} in link {fields['instance']}; it reports that it has "
        f"accepted {accepted}."
    )


def _accepted(server: str, fields: Fields) -> str:
    under = number(fields["proposal_id"])
    return f"{server} accepts {value(fields['value'])} under {under} in link {fields['instance']}."


def _accepted_early(server: str, fields: Fields) -> str:
    link = fields["instance"]
    return (
        f"{server} votes early for {value(fields['value'])} in link {link}, on the condition that "
        f"link {link - 1} is the master's proposal."
    )


def choice(fields: Fields, say: Callable[[Any], str] = decided, *, again: bool = False) -> str:
    """Describe what was chosen and by whom; *again* means that another value was chosen before."""
    by = f"{who_has(fields['acceptors'])} accepted {number(fields['proposal_id'])}"
    what = "chosen AGAIN, as" if again else "chosen:"
    return f"link {fields['instance']} is {what} {say(fields['value'])} ({by})"


def _brief_link(fields: Fields) -> str:
    return f"link {fields['instance']} = {brief(fields['link'])}"


def _resolved(fields: Fields) -> str:
    known = f"link {fields['instance']} is {decided(fields['link'])}"
    return f"learns that {known}, {how_resolved(fields)}"


def _caught_up(fields: Fields) -> str:
    link = fields["instance"]
    return f"skips to link {link} and takes over the state there: {state(fields['value'])}"


# -- mastership and members ------------------------------------------------------------------------


def _forwarded(fields: Fields) -> str:
    return f"hands request {request_name(fields['request_id'])} on to {name(fields['master'])}"


def _lease_began(fields: Fields) -> str:
    return f"is master and trusts its lease for {duration(fields['seconds'])} from its bid on"


def _foreign_lease(fields: Fields) -> str:
    return f"respects the lease of {name(fields['master'])} for {duration(fields['seconds'])}"


def _until(fields: Fields) -> str:
    return f" until {fields['until']:.3f}" if "until" in fields else ""


def _waiting(fields: Fields) -> str:
    waits_for = fields["waits_for"]
    return f"waits for {joined(waits_for)}" if waits_for else text(fields["text"])


def _members(fields: Fields) -> str:
    return f"knows who votes from link {fields['charter']['since'] + 1} on: {text(fields['text'])}"


# -- clients and timers ----------------------------------------------------------------------------


def outcome(fields: Fields) -> str:
    """Return what a client is told: ``ok, link 1``, ``not done, link 1`` or ``refused: ...``."""
    status = name(fields["status"])
    if status != "ok":
        return f"{status}: {text(fields['reason'])}" if fields.get("reason") else status
    result, link = fields.get("result"), fields.get("link")
    said = clipped(describe_result(result), 80)
    has_failed = result is False or isinstance(result, Mapping)
    if not has_failed:
        said = f"ok {said}".rstrip()
    return said if link is None else f"{said}, link {link}"


def _called(server: str, fields: Fields) -> str:
    return f"{name(fields['client'])} asks {server}: {call(fields)}."


def _answered(fields: Fields) -> str:
    found, request = fields["outcome"], request_name(fields["request"])
    if found["type"] != "Chosen":
        return f"answers {request}: {name(found['type']).lower()}: {text(found['reason'])}"
    result = clipped(describe_result(found["result"]), 80)
    gives = f", result {result}" if result else ""
    return f"answers {request}: chosen at link {found['link']}{gives}"


def _timer_set(fields: Fields) -> str:
    return _backoff(fields) or f"sets its timer {_timer(fields)} for {duration(fields['after'])}"


def _backoff(fields: Fields) -> str | None:
    # The backoff is random, so it is worth showing; the other timers' lengths are settings.
    is_random = fields["timer"] == "backoff"
    return f"waits {duration(fields['after'])} at random" if is_random else None


def _timer(fields: Fields) -> str:
    return repr(name(fields["timer"]))


_TIMERS = {
    "backoff": "tries again",
    "election": "seeks mastership",
}
"""
Notes for timers that fire. A diagram adds its own note for a retransmission.

The other timers cause events of their own.
"""


EVENTS: Mapping[str, Words] = {
    "trace": Words(sentence=_trace),
    "started": _alike(_started),
    "stopped": _always("stops, as it was asked to", "stops"),
    "crashed": _always("crashes: its memory is lost, its disk stays", "crashes"),
    "wiped": _always("loses its disk"),
    "paused": _always("is paused"),
    "resumed": _always("goes on"),
    "halted": _alike(lambda fields: f"stops for good: {text(fields['reason'])}"),
    "disk": _alike(_disk),
    "clock rate": Words(
        line=lambda fields: f"has a clock that runs at {fields['rate']:g} seconds a second",
        note=lambda fields: f"its clock runs at {fields['rate']:g}",
    ),
    "sent": Words(sentence=lambda _, fields: told(fields)),
    "delivered": Words(sentence=_delivered),
    "dropped": Words(sentence=_dropped),
    "duplicated": Words(sentence=_duplicated),
    "refused": Words(
        line=describe_refusal,
        note=lambda fields: f"refused: {why_refused(fields)}",
        sentence=lambda server, fields: f"{server} {describe_refusal(fields, label)}.",
    ),
    "datagram refused": _alike(describe_strange_datagram),
    "saved": Words(line=_saved, note=lambda _: "saves", sentence=_saved_in_full),
    "promised": Words(
        note=lambda fields: f"promises {number(fields['proposal_id'])} itself", sentence=_promised
    ),
    "accepted": Words(
        note=lambda fields: f"accepts {number(fields['proposal_id'])} {brief(fields['value'])}",
        sentence=_accepted,
    ),
    "accepted early": Words(
        note=lambda fields: (
            f"votes early for {brief(fields['value'])} in link {fields['instance']}"
        ),
        sentence=_accepted_early,
    ),
    "chosen": Words(line=choice, sentence=lambda _, fields: f"{capitalized(choice(fields))}."),
    "resolved": Words(line=_resolved, note=_brief_link),
    "learned": Words(line=_resolved, note=_brief_link),
    "caught up": Words(line=_caught_up, note=lambda fields: f"skips to link {fields['instance']}"),
    "round lost": Words(
        line=lambda fields: f"gives up {number(fields['proposal_id'])}: too many refuse it",
        note=lambda fields: f"gives up {number(fields['proposal_id'])}",
    ),
    "takeover": Words(
        line=lambda fields: f"takes over: {_text(fields)}",
        note=lambda fields: f"tries to finish round {number(fields['accepted_id'])}",
    ),
    "forwarded": Words(line=_forwarded),
    "lease began": Words(
        line=_lease_began, note=lambda fields: f"trusts its lease{_until(fields)}"
    ),
    "lease ended": _alike(_text),
    "foreign lease": Words(
        line=_foreign_lease,
        note=lambda fields: f"respects {brief_name(fields['master'])}'s lease{_until(fields)}",
    ),
    "waiting": Words(note=_waiting),
    "founded": Words(note=lambda _: "founds a chain"),
    "rejoined": Words(note=lambda fields: f"votes from link {fields['votes_from']} on"),
    "members": Words(line=_members),
    "forgot": Words(
        line=lambda fields: f"finds that {_text(fields)}",
        note=lambda fields: f"has forgotten how it voted on link {fields['voted']}",
    ),
    "differs": Words(
        line=lambda fields: f"finds that {_text(fields)}",
        note=lambda fields: f"differs from {joined(fields['others'])}",
    ),
    "called": Words(
        line=lambda fields: f"is asked: {call(fields)} ({request_name(fields['request'])})",
        sentence=_called,
    ),
    "answered": Words(line=_answered),
    "returned": Words(
        line=lambda fields: f"tells {name(fields['client'])} of {call(fields)}: {outcome(fields)}"
    ),
    "timer set": Words(line=_timer_set, note=_backoff),
    "timer cancelled": Words(line=lambda fields: f"stops its timer {_timer(fields)}"),
    "timer fired": Words(
        line=lambda fields: f"is woken by its timer {_timer(fields)}",
        note=lambda fields: _TIMERS.get(fields["timer"]),
    ),
    "violated": Words(sentence=lambda _, fields: f"{_text(fields).removesuffix('.')}."),
}
"""The descriptions by kind. ``wires`` is handled separately, because it needs the server list."""
