"""
Describe the effects of a reader's move in the interactive tutorial, and check its challenges.

An order has its server in ``at`` and its reply in ``told``, and is ``orphaned`` if that server
crashed. A server's ``at`` is its current slot.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from multipaxos.errors import capitalized
from multipaxos.instruments.lab.story.labels import CUSTOMER_NAMES, link_label
from multipaxos.instruments.lab.story.scene import StoryHistory, StoryScene
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import join_with_and

DUEL_PROPOSAL_NUMBER = 5
"""The duelling proposers challenge is won at this proposal number, if nothing is chosen."""
SIMPLE_SEND_PHRASES = {
    "Accept": "asked the others to keep the ticket for {value}",
    "Prepare": "asked the others first",
    "Accepted": "kept the ticket for {value}",
    "Promise": "said yes, and will now refuse requests of lower priority",
}
"""What a server did when it sent each kind of message, in the words of the first chapter."""
SEND_PHRASES = {
    "Prepare": "asked for promises under {proposal_id}",
    "Accepted": "accepted {value} under {proposal_id}",
    "Promise": "promised {proposal_id}, and reported {report}",
}
"""What a server did, in later chapters. An Accept and a refusal come with their reasons."""
TIMER_PHRASES = {
    "takeover": "heard no result, and ",
    "retransmit": "had too few answers, and ",
    "election": "wanted to be master, and ",
}
REFUSAL_PHRASES = {
    "promised": "refused {message[proposal_id]}, having promised {promised_id}",
    "lease": "refused, because a lease still runs",
    "behind": "took no part: that slot is filled",
    "ahead": "took no part, not having reached that slot",
    "no memory": "kept quiet, having lost the disk",
    "no member": "kept quiet, having no right to vote yet",
}
SIMPLE_REFUSAL_PHRASES = REFUSAL_PHRASES | {
    "promised": "said no, because another request has priority",
    "behind": "took no part, knowing that the ticket is sold",
    "ahead": "took no part, not being up to date",
}
"""Why a server refused, in the first chapter, which has not introduced numbers or slots."""
REPLY_PHRASES = {
    "IAmAt": "told {sender} which slot it has reached",
    "Sync": "asked what it had missed",
    "Decided": "sent {sender} what it had missed",
    "CatchUp": "sent {sender} what it had missed",
}
EVENT_PHRASES = {
    "round lost": "lost this round to a higher number",
    "crashed": "forgot all that was not on its disk",
    "wiped": "lost its disk",
    "paused": "fell asleep, but its clock goes on",
    "forwarded": "passed the request on",
    "rejoined": "may vote from now on",
    "caught up": "caught up with the others",
}
SIMPLE_EVENT_PHRASES = EVENT_PHRASES | {"round lost": "gave way to a request that has priority"}


@dataclass(frozen=True, slots=True)
class SceneChange:
    """
    The scenes *before* and *after* a move, the *events* between them, and the *history*.

    *uses_simple_words* is true until the tutorial has introduced numbers, promises and votes.
    """

    before: StoryScene
    after: StoryScene
    events: Sequence[TraceEvent]
    history: StoryHistory
    uses_simple_words: bool

    def events_of_kind(self, kind: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
        """Yield the server and the fields of each event of this *kind* that the picture shows."""
        has_slots = "has_slots" in self.after
        for event in self.events:
            if event.kind == kind and (has_slots or event.fields.get("instance", 1) <= 1):
                yield event.server, event.fields


# -- challenges ------------------------------------------------------------------------------------


def _check_two_values_chosen(change: SceneChange) -> str | None:
    voters = {choice["value"]: choice["by"] for choice in reversed(change.after["chosen"])}
    if len(voters) <= 1:
        return None
    both = "; ".join(
        f"{_format_servers(acceptors)} chose {_format_label(label)}"
        for label, acceptors in reversed(voters.items())
    )
    if "has_slots" in change.after:
        return f"slot {change.after['chosen'][0]['slot']} is filled twice: {both}"
    return f"the ticket is sold twice: {both}"


def _check_order_applied_twice(change: SceneChange) -> str | None:
    slots: dict[str, int] = {}
    for choice in change.history.choices:
        first = slots.setdefault(choice["value"], choice["slot"])
        has_order_id = "#" in choice["value"]
        if has_order_id and first != choice["slot"]:
            return f"one order buys two tickets, in slots {first} and {choice['slot']}"
    return None


def _check_duelling_proposers(change: SceneChange) -> str | None:
    proposal_ids = change.after.get("asked", ())
    numbers = (int(proposal_id.partition(".")[0]) for proposal_id in proposal_ids)
    if max(numbers, default=0) < DUEL_PROPOSAL_NUMBER or change.history.choices:
        return None
    return f"the servers have reached {change.after['asked'][-1]}, and nothing is chosen"


CHALLENGE_CHECKS: Mapping[str, Callable[[SceneChange], str | None]] = {
    "twice": _check_two_values_chosen,
    "double": _check_order_applied_twice,
    "duel": _check_duelling_proposers,
}
"""For each challenge, a function that describes how it was won, or returns None."""


# -- one step --------------------------------------------------------------------------------------


def describe_step(change: SceneChange) -> str:
    """Describe what the servers did in *change*, or return "" if it was uneventful."""
    actions: dict[str, str] = {}
    for uid, action in chain(
        _describe_learning(change), _describe_voting(change), _describe_other_events(change)
    ):
        actions.setdefault(uid, action)
    sentences = []
    for action in dict.fromkeys(actions.values()):
        uids = [uid for uid in actions if actions[uid] == action]
        sentences.append(f"{_format_servers(uids)} {action}.")
    # Keep it short: two actions at most, and then the latest chosen value.
    del sentences[2:]
    for _, fields in change.events_of_kind("chosen"):
        slot = f" for slot {fields['instance']}" if "has_slots" in change.after else ""
        sentences[2:] = [
            f"That makes enough votes: {_format_link(fields['value'])} is chosen{slot}."
        ]
    return " ".join(sentences)


def describe_uneventful_step(change: SceneChange) -> str:
    """Describe a step for which :func:`describe_step` has no text."""
    for _, event_fields in change.events_of_kind("dropped"):
        return f"{event_fields['receiver']} never got it, and {event_fields['sender']} cannot tell."
    for uid, event_fields in change.events_of_kind("delivered"):
        kinds = (
            fields["message"]["type"]
            for sender, fields in change.events_of_kind("sent")
            if sender == uid
        )
        action = REPLY_PHRASES.get(next(kinds, ""), "took note, and did nothing yet")
        return f"{uid} {action.format_map(event_fields)}."
    for _, event_fields in change.events_of_kind("duplicated"):
        return f"The message from {event_fields['sender']} will arrive twice."
    if any(change.events_of_kind("called")):  # A client has sent a request.
        return "The request waits its turn."
    return "Nothing else changes."


def _describe_learning(change: SceneChange) -> Iterator[tuple[str, str]]:
    for kind, verb in (("resolved", "counted the votes, and learned"), ("learned", "heard")):
        for uid, fields in change.events_of_kind(kind):
            yield uid, f"{verb} that {_format_link(fields['link'])} is chosen"


def _describe_voting(change: SceneChange) -> Iterator[tuple[str, str]]:
    causes = {
        uid: TIMER_PHRASES.get(firing["timer"], "")
        for uid, firing in change.events_of_kind("timer fired")
    }
    send_phrases = SIMPLE_SEND_PHRASES if change.uses_simple_words else SEND_PHRASES
    for uid, fields in change.events_of_kind("sent"):
        message = fields["message"]
        kind = message["type"]
        accepted_value = message.get("accepted_value")
        template = send_phrases.get(kind, "")
        if kind == "Accept" and not change.uses_simple_words:
            template = "proposed {value} under {proposal_id}"
            if uid not in causes:
                template = _add_proposal_reason(template, change, fields)
        if accepted_value is None:
            report = "no vote"
        else:
            report = f"a vote for {_format_link(accepted_value)}"
        if template:
            parts = {**message, "value": _format_link(message.get("value")), "report": report}
            yield uid, causes.get(uid, "") + template.format_map(parts)
    refusals = SIMPLE_REFUSAL_PHRASES if change.uses_simple_words else REFUSAL_PHRASES
    for uid, fields in change.events_of_kind("refused"):
        if fields["message"]["type"] in ("Prepare", "Accept") and fields["reason"] in refusals:
            yield uid, refusals[fields["reason"]].format_map(fields)


def _add_proposal_reason(proposed: str, change: SceneChange, sent: Mapping[str, Any]) -> str:
    """Extend the phrase *proposed* with the reason for the value of the Accept in *sent*."""
    ballot = change.history.cluster.ballots.get_or_create(
        sent["instance"], sent["message"]["proposal_id"]
    )
    if ballot.promises.keys() <= {ballot.proposer}:
        return f"{proposed}, without asking for promises"
    if ballot.highest_report is None:
        return f"had enough promises, none with a vote, and so {proposed}"
    _, highest = ballot.highest_report
    number = highest.accepted
    label = link_label(highest.value)
    conjunction = "so it" if label == link_label(ballot.value) else "but"
    return (
        f"saw that the highest vote was for {_format_label(label)}, under {number}, {conjunction} "
        f"{proposed}"
    )


def _describe_other_events(change: SceneChange) -> Iterator[tuple[str, str]]:
    for order in _newly_answered_reads(change):
        yield order["at"], f"answered {order['told']}"
    for uid, fields in change.events_of_kind("started"):
        action = "went on from its disk" if fields["memory"] else "came back, knowing nothing"
        yield uid, action
    phrases = SIMPLE_EVENT_PHRASES if change.uses_simple_words else EVENT_PHRASES
    for kind, action in phrases.items():
        for uid, _ in change.events_of_kind(kind):
            yield uid, action


# -- the result ------------------------------------------------------------------------------------


def describe_move_result(change: SceneChange, challenge: str, *, has_run: bool) -> str:
    """Describe the final state if the protocol *has_run* by itself, or else the single step."""
    for goal in ("twice", "double", challenge):
        success_text = CHALLENGE_CHECKS[goal](change) if goal else None
        if success_text:
            return _to_sentence(success_text)
    if has_run:
        return _to_sentence(next(_describe_status(change)))
    return describe_step(change) or describe_uneventful_step(change)


def _describe_status(change: SceneChange) -> Iterator[str]:
    """Yield at least one statement about the current state, the most important first."""
    servers = change.after["servers"]
    for order in _newly_answered_reads(change):
        freshness = "out of date: a later slot is filled" if order.get("stale") else "up to date"
        yield f"{order['at']} answers {order['told']}, which is {freshness}"
    new_slots = _learned_slots(change.after) - _learned_slots(change.before)
    for choice in reversed(change.history.choices):
        if "has_slots" in change.after:
            prefix = f"slot {choice['slot']} holds"
        else:
            prefix = "the ticket goes to"
        if choice["slot"] in new_slots and choice["value"] != "nothing":
            yield (
                f"{prefix} {_format_label(choice['value'])}, because "
                f"{_format_servers(choice['by'])} accepted it"
            )
    for order in sorted(change.after["orders"], key=lambda order: "orphaned" in order):
        if "told" not in order:
            waiter = "the question" if order["value"] == "read" else _format_label(order["value"])
            yield f"{waiter} has no answer{_why_unanswered(order, change.after)}"
    for uid, server in servers.items():
        if server.get("voteless"):
            yield f"{uid} may have voted before it lost its disk, so it must not vote yet"
        if server["at"] > change.before["servers"][uid]["at"]:
            yield f"{uid} has learned what was chosen"
    yield "no customer is waiting, so there is nothing to decide"


def _why_unanswered(order: Mapping[str, Any], scene: StoryScene) -> str:
    uid = order["at"]
    servers = scene["servers"]
    if "orphaned" in order:
        return f", because {uid} crashed"
    if servers[uid]["status"] != "up":
        return f", because {uid} is asleep"
    partition_boundaries = scene.get("walls", ())
    partition_side = {
        peer: sum(boundary <= index for boundary in partition_boundaries)
        for index, peer in enumerate(servers)
    }
    members = servers[uid].get("members", servers)
    reachable = [servers[peer] for peer in members if partition_side[peer] == partition_side[uid]]
    running = [peer for peer in reachable if peer["status"] == "up"]
    # A "blank" server has an empty disk.
    voters = [peer for peer in running if "voteless" not in peer and "blank" not in peer]
    if 2 * len(voters) <= len(members):
        return f", because {uid} cannot reach a majority that may vote"
    is_held = any("held" in message for message in scene["under_way"])
    return " while you hold a message back" if is_held else " yet"


def _newly_answered_reads(change: SceneChange) -> Iterator[Mapping[str, Any]]:
    for order in change.after["orders"]:
        is_answered = order.get("told", "nothing") != "nothing"
        if order["value"] == "read" and is_answered and order not in change.before["orders"]:
            yield order


def _learned_slots(scene: StoryScene) -> set[int]:
    """Return the slots that any server has learned."""
    return {slot for server in scene["servers"].values() for slot, _ in server.get("list", ())}


def _format_servers(uids: Iterable[str]) -> str:
    return join_with_and(sorted(uids))


def _format_link(link: object) -> str:
    return _format_label(link_label(link))


def _format_label(label: str) -> str:
    """Write a value for a sentence: without its order id, and in quotes if it is several words."""
    if " " in label:
        return f"“{label}”"
    names = {"nothing": "an empty entry", "read": "a read"}
    value, _, _ = label.partition("#")
    return names.get(label, value)


def _to_sentence(text: str) -> str:
    # A value stays in lower case, or it would read as the name of a server.
    first_word, _, _ = text.partition(" ")
    if first_word in CUSTOMER_NAMES:
        return f"{text}."
    return f"{capitalized(text)}."
