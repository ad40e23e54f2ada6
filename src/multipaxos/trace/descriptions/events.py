"""
Describes trace events in English, for the console, test scenarios, diagrams and the browser UI.

Protocol events carry their own ``text``; EVENT_WORDINGS overrides it only where necessary. A
``wires`` event lists the blocked network paths.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from multipaxos.errors import capitalized
from multipaxos.trace.descriptions.messages import describe_message, message_label, message_sentence
from multipaxos.trace.descriptions.values import (
    NAMES_MAX,
    NO_PROPOSAL,
    SENTENCE_LENGTH_MAX,
    brief_link,
    brief_name,
    brief_state,
    describe_call,
    describe_decided,
    describe_link,
    describe_link_range,
    describe_result,
    describe_value,
    format_name,
    format_proposal,
    join_names,
    join_names_with_has_or_have,
    printable,
    request_name,
    safe_text,
    truncate,
)
from multipaxos.trace.events import TraceEvent
from multipaxos.units import format_duration

REASON_LENGTH_MAX = 200
PAIRS_MAX = NAMES_MAX * (NAMES_MAX - 1)
"""The limit on blocked pairs shown, which is enough for NAMES_MAX servers."""


Fields: TypeAlias = Mapping[str, Any]


def _text(fields: Fields) -> str:
    return safe_text(fields["text"])


@dataclass(frozen=True, slots=True, kw_only=True)
class Wording:
    """
    The descriptions of one kind of event.

    *line* follows the server's name in a listing: ``crashes`` in ``A crashes``. It defaults to the
    event's own text. *diagram_label* is a short label for diagrams; without it, a diagram shows the
    event differently or not at all. *sentence* must make sense on its own, and defaults to the
    line.
    """

    line: Callable[[Fields], str] = _text
    diagram_label: Callable[[Fields], str | None] | None = None
    sentence: Callable[[str, Fields], str] | None = None


def event_sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    """Describe *event*, in a cluster of these *servers*, in one sentence."""
    return truncate(_sentence(event, servers), SENTENCE_LENGTH_MAX)


def _sentence(event: TraceEvent, servers: Sequence[str]) -> str:
    fields = event.fields
    server = format_name(event.server)
    if event.kind == "wires":
        return _partition_sentence(fields, servers)
    wording = EVENT_WORDINGS.get(event.kind)
    if wording is None:
        return f"{server}: {format_name(event.kind)}."
    if wording.sentence is not None:
        return wording.sentence(server, fields)
    return f"{server} {wording.line(fields).removesuffix('.')}."


def _partition_sentence(fields: Fields, servers: Sequence[str]) -> str:
    pairs = fields["blocked"][:PAIRS_MAX]
    affected = sorted({uid for pair in pairs for uid in pair})
    uids = list(dict.fromkeys([*servers[:NAMES_MAX], *affected]))
    description = describe_partition(pairs, uids)
    # Other descriptions start with a server's name, which must keep its case.
    if description.startswith(("the partition", "partition:")):
        description = capitalized(description)
    return f"{description}."


# -- processes, disks and clocks -------------------------------------------------------------------


def _fixed_wording(line: str, diagram_label: str | None = None) -> Wording:
    return Wording(line=lambda _: line, diagram_label=lambda _: diagram_label or line)


def _same_line_and_label(describe: Callable[[Fields], str]) -> Wording:
    return Wording(line=describe, diagram_label=describe)


def _trace(_server: str, fields: Fields) -> str:
    engine = format_name(fields["engine"])  # What wrote the trace, such as the simulator.
    return f"A trace begins: {engine}, servers {join_names(fields['servers'])}."


def _started(fields: Fields) -> str:
    has_saved_state = fields["memory"]
    return "starts from its disk" if has_saved_state else "starts without state"


_DISK_FAULTS = {
    "full": "has a full disk",
    "mended": "has a disk that works again",
    "lost writes": "loses what its disk had not synced",
    "torn write": "has half a write on its disk",
    "failing": "has a failing disk",
}


def _disk(fields: Fields) -> str:
    return _DISK_FAULTS.get(fields["fault"], f"has a disk fault: {format_name(fields['fault'])}")


# -- messages --------------------------------------------------------------------------------------


def describe_partition(blocked: Sequence[Sequence[str]], servers: Collection[str]) -> str:
    """Describe the *blocked* pairs: as groups if they form a clean partition, else one by one."""
    # A server's messages to itself do not use the network.
    pairs = {(sender, receiver) for sender, receiver in blocked if sender != receiver}
    if not pairs:
        return "the partition is healed: everybody reaches everybody"
    groups = _groups(servers, pairs)
    across_groups = {
        (source, target)
        for group in groups
        for source in group
        for target in servers
        if target not in group
    }
    if pairs == across_groups:
        return "partition: " + " | ".join(" ".join(map(brief_name, group)) for group in groups)
    two_way = sorted(pair for pair in pairs if pair[0] < pair[1] and pair[::-1] in pairs)
    one_way = sorted(pair for pair in pairs if pair[::-1] not in pairs)
    clauses = [
        f"{brief_name(source)} and {brief_name(target)} are cut off" for source, target in two_way
    ]
    clauses += [
        f"{brief_name(source)} does not reach {brief_name(target)}" for source, target in one_way
    ]
    return ", ".join(clauses)


def _groups(servers: Collection[str], blocked: Collection[tuple[str, str]]) -> list[list[str]]:
    # The groups are the weakly connected components.
    ungrouped = list(servers)
    groups = []
    while ungrouped:
        group = [ungrouped.pop(0)]
        for member in group:
            neighbours = [
                uid
                for uid in ungrouped
                if (member, uid) not in blocked or (uid, member) not in blocked
            ]
            group += neighbours
            ungrouped = [uid for uid in ungrouped if uid not in neighbours]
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
    message = describe(fields["message"])
    sender = printable(str(fields["sender"]))
    return f"refuses {message} of {sender}: {why_refused(fields)}"


def describe_refused_datagram(fields: Fields) -> str:
    """Describe the ``datagram refused`` event with these *fields*."""
    reason = printable(str(fields["reason"]), length_max=REASON_LENGTH_MAX)
    return f"dropped traffic with {printable(str(fields['address']))}: {reason}"


def how_resolved(fields: Fields) -> str:
    """Describe how the server of a ``resolved`` or ``learned`` event knows what was chosen."""
    if "told_by" in fields:
        return f"told by {format_name(fields['told_by'])}"
    if fields["acceptors"]:
        return f"accepted by {', '.join(printable(str(uid)) for uid in fields['acceptors'])}"
    # A server that is told that the proposal it accepted was chosen counts no votes.
    return f"told that {format_name(fields['proposal_id'])} was chosen"


def _sender_receiver_label(fields: Fields) -> tuple[str, str, str]:
    return (
        format_name(fields["sender"]),
        format_name(fields["receiver"]),
        message_label(fields["message"]),
    )


def _delivered(_server: str, fields: Fields) -> str:
    sender, receiver, message = _sender_receiver_label(fields)
    return f"{receiver} gets from {sender}, about link {fields['instance']}: {message}."


def _dropped(_server: str, fields: Fields) -> str:
    sender, receiver, message = _sender_receiver_label(fields)
    why = "" if fields["reason"] == "lost" else f" ({safe_text(fields['reason'], 100)})"
    return f"Lost on its way from {sender} to {receiver}{why}: {message}."


def _duplicated(_server: str, fields: Fields) -> str:
    sender, receiver, message = _sender_receiver_label(fields)
    return f"The network copies {message} of {sender}: one more comes to {receiver}."


# -- votes and what they decide --------------------------------------------------------------------


def _saved(fields: Fields) -> str:
    promised = fields["promised"]
    accepted = fields["accepted"]
    if promised == NO_PROPOSAL:
        clauses = ["nothing promised"]
    else:
        clauses = [f"promised {format_proposal(promised)}"]
    if accepted != NO_PROPOSAL:
        clauses.append(f"accepted {format_proposal(accepted)} {describe_link(fields['value'])}")
    if fields["votes_from"] > fields["instance"]:  # The server may not vote yet.
        clauses.append(f"votes from link {fields['votes_from']}")
    return f"saves: at link {fields['instance']}, {', '.join(clauses)}"


def _saved_sentence(server: str, fields: Fields) -> str:
    numbers = [link["number"] for link in fields["decided"]]
    decided_clause = ""
    if numbers:
        decided_clause = f"; decided since the last save: {describe_link_range(numbers)}"
    return f"{server} {_saved(fields)}{decided_clause}."


def _promised(server: str, fields: Fields) -> str:
    proposal_id = format_proposal(fields["proposal_id"])
    accepted = format_proposal(fields["accepted_id"])
    return (
        f"{server} promises {proposal_id} in link {fields['instance']}; it reports that it has "
        f"accepted {accepted}."
    )


def _accepted(server: str, fields: Fields) -> str:
    proposal = format_proposal(fields["proposal_id"])
    value = describe_value(fields["value"])
    return f"{server} accepts {value} under {proposal} in link {fields['instance']}."


def _accepted_early(server: str, fields: Fields) -> str:
    """Describe a pipelined vote, cast before the previous link is decided."""
    link = fields["instance"]
    value = describe_value(fields["value"])
    return (
        f"{server} votes early for {value} in link {link}, on the condition that "
        f"link {link - 1} is the master's proposal."
    )


def describe_chosen(
    fields: Fields, describe: Callable[[Any], str] = describe_decided, *, again: bool = False
) -> str:
    """Describe what was chosen and by whom; *again* means that another value was chosen before."""
    acceptors_have = join_names_with_has_or_have(fields["acceptors"])
    acceptors_clause = f"{acceptors_have} accepted {format_proposal(fields['proposal_id'])}"
    verb = "chosen AGAIN, as" if again else "chosen:"
    return f"link {fields['instance']} is {verb} {describe(fields['value'])} ({acceptors_clause})"


def _brief_link(fields: Fields) -> str:
    return f"link {fields['instance']} = {brief_link(fields['link'])}"


def _resolved(fields: Fields) -> str:
    decision = f"link {fields['instance']} is {describe_decided(fields['link'])}"
    return f"learns that {decision}, {how_resolved(fields)}"


def _caught_up(fields: Fields) -> str:
    link = fields["instance"]
    return f"skips to link {link} and loads the state there: {brief_state(fields['value'])}"


# -- mastership and members ------------------------------------------------------------------------


def _forwarded(fields: Fields) -> str:
    request = request_name(fields["request_id"])
    return f"forwards request {request} to {format_name(fields['master'])}"


def _lease_began(fields: Fields) -> str:
    # The lease counts from the server's bid.
    duration = format_duration(fields["seconds"])
    return f"is master and trusts its lease for {duration} from its bid on"


def _foreign_lease(fields: Fields) -> str:
    master = format_name(fields["master"])
    return f"respects the lease of {master} for {format_duration(fields['seconds'])}"


def _until(fields: Fields) -> str:
    return f" until {fields['until']:.3f}" if "until" in fields else ""


def _waiting(fields: Fields) -> str:
    waits_for = fields["waits_for"]
    return f"waits for {join_names(waits_for)}" if waits_for else safe_text(fields["text"])


def _members(fields: Fields) -> str:
    membership = fields["charter"]
    first_link = membership["since"] + 1
    return f"knows who votes from link {first_link} on: {safe_text(fields['text'])}"


# -- clients and timers ----------------------------------------------------------------------------


def describe_outcome(fields: Fields) -> str:
    """Describe a client's reply: ``ok, link 1``, ``not done, link 1`` or ``refused: ...``."""
    status = format_name(fields["status"])
    if status != "ok":
        return f"{status}: {safe_text(fields['reason'])}" if fields.get("reason") else status
    result = fields.get("result")
    link = fields.get("link")
    description = truncate(describe_result(result), 80)
    has_failed = result is False or isinstance(result, Mapping)
    if not has_failed:
        description = f"ok {description}".rstrip()
    return description if link is None else f"{description}, link {link}"


def _called(server: str, fields: Fields) -> str:
    return f"{format_name(fields['client'])} asks {server}: {describe_call(fields)}."


def _answered(fields: Fields) -> str:
    answer = fields["outcome"]
    request = request_name(fields["request"])
    if answer["type"] != "Chosen":
        status = format_name(answer["type"]).lower()
        return f"answers {request}: {status}: {safe_text(answer['reason'])}"
    result = truncate(describe_result(answer["result"]), 80)
    result_clause = f", result {result}" if result else ""
    return f"answers {request}: chosen at link {answer['link']}{result_clause}"


def _returned(fields: Fields) -> str:
    client = format_name(fields["client"])
    return f"tells {client} of {describe_call(fields)}: {describe_outcome(fields)}"


def _timer_set(fields: Fields) -> str:
    if description := _backoff(fields):
        return description
    return f"sets its timer {_timer(fields)} for {format_duration(fields['after'])}"


def _backoff(fields: Fields) -> str | None:
    # The backoff is random, so it is worth showing; the other timers' lengths are settings.
    is_random = fields["timer"] == "backoff"
    return f"waits {format_duration(fields['after'])} at random" if is_random else None


def _timer(fields: Fields) -> str:
    return repr(format_name(fields["timer"]))


_TIMER_LABELS = {
    "backoff": "tries again",
    "election": "seeks mastership",
}
"""
Diagram labels for timers that fire. A diagram adds its own label for a retransmission.

The other timers cause events of their own.
"""


EVENT_WORDINGS: Mapping[str, Wording] = {
    "trace": Wording(sentence=_trace),
    "started": _same_line_and_label(_started),
    "stopped": _fixed_wording("stops, as it was asked to", "stops"),
    "crashed": _fixed_wording("crashes: its memory is lost, its disk stays", "crashes"),
    "wiped": _fixed_wording("loses its disk"),
    "paused": _fixed_wording("is paused"),
    "resumed": _fixed_wording("goes on"),
    "halted": _same_line_and_label(lambda fields: f"stops for good: {safe_text(fields['reason'])}"),
    "disk": _same_line_and_label(_disk),
    "clock rate": Wording(
        line=lambda fields: f"has a clock that runs at {fields['rate']:g} seconds a second",
        diagram_label=lambda fields: f"its clock runs at {fields['rate']:g}",
    ),
    "sent": Wording(sentence=lambda _, fields: message_sentence(fields)),
    "delivered": Wording(sentence=_delivered),
    "dropped": Wording(sentence=_dropped),
    "duplicated": Wording(sentence=_duplicated),
    "refused": Wording(
        line=describe_refusal,
        diagram_label=lambda fields: f"refused: {why_refused(fields)}",
        sentence=lambda server, fields: f"{server} {describe_refusal(fields, message_label)}.",
    ),
    "datagram refused": _same_line_and_label(describe_refused_datagram),
    "saved": Wording(line=_saved, diagram_label=lambda _: "saves", sentence=_saved_sentence),
    "promised": Wording(
        diagram_label=lambda fields: f"promises {format_proposal(fields['proposal_id'])} itself",
        sentence=_promised,
    ),
    "accepted": Wording(
        diagram_label=lambda fields: (
            f"accepts {format_proposal(fields['proposal_id'])} {brief_link(fields['value'])}"
        ),
        sentence=_accepted,
    ),
    "accepted early": Wording(
        diagram_label=lambda fields: (
            f"votes early for {brief_link(fields['value'])} in link {fields['instance']}"
        ),
        sentence=_accepted_early,
    ),
    "chosen": Wording(
        line=describe_chosen, sentence=lambda _, fields: f"{capitalized(describe_chosen(fields))}."
    ),
    "resolved": Wording(line=_resolved, diagram_label=_brief_link),
    "learned": Wording(line=_resolved, diagram_label=_brief_link),
    "caught up": Wording(
        line=_caught_up, diagram_label=lambda fields: f"skips to link {fields['instance']}"
    ),
    "round lost": Wording(
        line=lambda fields: (
            f"gives up {format_proposal(fields['proposal_id'])}: too many refuse it"
        ),
        diagram_label=lambda fields: f"gives up {format_proposal(fields['proposal_id'])}",
    ),
    "takeover": Wording(  # The server finishes the round of a silent proposer.
        line=lambda fields: f"takes over: {_text(fields)}",
        diagram_label=lambda fields: (
            f"tries to finish round {format_proposal(fields['accepted_id'])}"
        ),
    ),
    "forwarded": Wording(line=_forwarded),
    "lease began": Wording(
        line=_lease_began, diagram_label=lambda fields: f"trusts its lease{_until(fields)}"
    ),
    "lease ended": _same_line_and_label(_text),
    "foreign lease": Wording(
        line=_foreign_lease,
        diagram_label=lambda fields: (
            f"respects {brief_name(fields['master'])}'s lease{_until(fields)}"
        ),
    ),
    "waiting": Wording(diagram_label=_waiting),
    "founded": Wording(diagram_label=lambda _: "founds a chain"),
    "rejoined": Wording(diagram_label=lambda fields: f"votes from link {fields['votes_from']} on"),
    "members": Wording(line=_members),
    "forgot": Wording(
        line=lambda fields: f"finds that {_text(fields)}",
        diagram_label=lambda fields: f"has forgotten how it voted on link {fields['voted']}",
    ),
    "differs": Wording(  # The server's state has diverged from that of its peers.
        line=lambda fields: f"finds that {_text(fields)}",
        diagram_label=lambda fields: f"differs from {join_names(fields['others'])}",
    ),
    "called": Wording(
        line=lambda fields: (
            f"is asked: {describe_call(fields)} ({request_name(fields['request'])})"
        ),
        sentence=_called,
    ),
    "answered": Wording(line=_answered),
    "returned": Wording(line=_returned),
    "timer set": Wording(line=_timer_set, diagram_label=_backoff),
    "timer cancelled": Wording(line=lambda fields: f"stops its timer {_timer(fields)}"),
    "timer fired": Wording(
        line=lambda fields: f"is woken by its timer {_timer(fields)}",
        diagram_label=lambda fields: _TIMER_LABELS.get(fields["timer"]),
    ),
    "violated": Wording(sentence=lambda _, fields: f"{_text(fields).removesuffix('.')}."),
}
"""The descriptions by kind. ``wires`` is handled separately, because it needs the server list."""
