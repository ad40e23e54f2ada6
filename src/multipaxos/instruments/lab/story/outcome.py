"""Say in one sentence what the reader's move has led to, and whether it wins a dare."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from multipaxos.instruments.lab.story.scene import Scene
from multipaxos.instruments.lab.story.words import VALUES, word_of
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.values import capitalized

DUEL_NUMBER = 5
"""A duel is won when a server tries this number, and nothing is chosen."""
SHOP_STEPS = {
    "Accept": "{uid} asks the others to keep the ticket for {value}",
    "Prepare": "{uid} asks the others first",
    "Nack": "{uid} says no, because it has said yes to a later question",
    "Accepted": "{uid} keeps the ticket for {value}",
    "Promise": "{uid} answers, and will ignore earlier questions from now on",
}
"""What a server does when it sends each kind of message, in the words of the first chapter."""
QUIET_STEPS = {
    "round lost": "{uid} has lost this round, and waits before it tries again",
    "crashed": "{uid} forgets everything that is not on its disk",
    "started": "{uid} reads its disk, and asks the others what it has missed",
    "paused": "{uid} sleeps, but its clock goes on",
    "forwarded": "{uid} passes the request on",
    "delivered": "{uid} takes note, and has nothing to do yet",
    "dropped": "{receiver} never gets it, and {sender} cannot tell",
}
"""What to say of each kind of event, if nothing more important has happened."""
REFUSALS = {
    "lease": "it respects the lease of the master",
    "behind": "it knows what was chosen there",
    "ahead": "it has not reached that slot yet",
}


@dataclass(frozen=True, slots=True)
class Change:
    """The scenes *before* and *after* a move, the *events* between them, and all *choices*."""

    before: Scene
    after: Scene
    events: Sequence[TraceEvent]
    choices: Sequence[Mapping[str, Any]]

    def of(self, kind: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
        """Yield the server and the fields of each event of this *kind* that the picture shows."""
        has_slots = "has_slots" in self.after
        for event in self.events:
            if event.kind == kind and (has_slots or event.fields.get("instance", 1) <= 1):
                yield event.server, event.fields

    def sent(self, kind: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
        """Yield the sender and the content of each message of this *kind*."""
        messages = ((uid, fields["message"]) for uid, fields in self.of("sent"))
        return ((uid, message) for uid, message in messages if message["type"] == kind)


# -- goals -----------------------------------------------------------------------------------------


def _twice(change: Change) -> str | None:
    values = list(dict.fromkeys(_name(choice["value"]) for choice in change.after["chosen"]))
    if len(values) <= 1:
        return None
    both = f"one majority chose {values[0]}, and another {values[1]}"
    if "has_slots" in change.after:
        return f"slot {change.after['chosen'][0]['slot']} is filled twice: {both}"
    return f"the ticket is sold twice: {both}"


def _double(change: Change) -> str | None:
    slots: dict[str, int] = {}
    for choice in change.choices:
        first = slots.setdefault(choice["value"], choice["slot"])
        if "#" in choice["value"] and first != choice["slot"]:
            return f"one order buys two tickets, in slots {first} and {choice['slot']}"
    return None


def _duel(change: Change) -> str | None:
    counts = (int(number.partition(".")[0]) for number in change.after.get("asked", ()))
    if max(counts, default=0) < DUEL_NUMBER or change.choices:
        return None
    return f"the servers have reached {change.after['asked'][-1]}, and nothing is chosen"


GOALS: Mapping[str, Callable[[Change], str | None]] = {
    "twice": _twice,
    "double": _double,
    "duel": _duel,
}
"""For each dare, a function that says how it was won, or returns None."""


# -- sentences -------------------------------------------------------------------------------------


def outcome(change: Change, *, dare: str, has_run: bool, is_shop: bool) -> str:
    """
    Describe *change*: one step, or all that followed if the protocol *has_run* on.

    While the story *is_shop* talk, it has no numbers, promises or votes yet.
    """
    for goal in ("twice", "double", dare):
        if goal and (won := GOALS[goal](change)):
            return _sentence(won)
    if not has_run:
        steps = chain(_shop_steps(change) if is_shop else _steps(change), _news(change))
        return _sentence(next(steps, "nothing else changes"))
    result, cause = next(_results(change)), None if is_shop else next(_causes(change), None)
    return _sentence(result if cause is None else f"{cause}; {result}")


def _steps(change: Change) -> Iterator[str]:
    """Yield what a server did in one step, the most important first."""
    for uid, fields in change.of("chosen"):
        yield f"{uid} accepts {_value(fields['value'])}, which makes a majority: it is chosen"
    yield from _adoptions(change)
    for uid, message in change.sent("Accept"):
        yield f"{uid} proposes {_value(message['value'])} under {message['proposal_id']}"
    for uid, message in change.sent("Prepare"):
        yield f"{uid} asks for promises under {message['proposal_id']}"
    for uid, message in change.sent("Nack"):
        yield f"{uid} refuses, because it has promised {message['promised_id']}"
    for uid, message in change.sent("Accepted"):
        yield f"{uid} accepts {_value(message['value'])} under {message['proposal_id']}"
    for uid, message in change.sent("Promise"):
        had = message["accepted_value"]
        report = "no vote" if had is None else f"its vote for {_value(had)}"
        yield f"{uid} promises {message['proposal_id']}, and reports {report}"


def _shop_steps(change: Change) -> Iterator[str]:
    for kind, words in SHOP_STEPS.items():
        for uid, message in change.sent(kind):
            yield words.format(uid=uid, value=_value(message.get("value")))


def _news(change: Change) -> Iterator[str]:
    """Yield what a server learned in one step, or why it did nothing."""
    yield from _reads(change)
    for uid, fields in (*change.of("resolved"), *change.of("learned")):
        yield f"{uid} now knows that {_value(fields['link'])} is chosen"
    for uid, fields in change.of("refused"):
        yield f"{uid} takes no part: {REFUSALS.get(fields['reason'], 'it may not vote yet')}"
    for kind, words in QUIET_STEPS.items():
        for uid, fields in change.of(kind):
            yield words.format_map({**fields, "uid": uid})


def _adoptions(change: Change) -> Iterator[str]:
    for uid, message in change.sent("Accept"):
        value = word_of(message["value"])
        wanted = [order["value"] for order in change.after["orders"] if order["at"] == uid]
        reports = change.sent("Promise")
        is_reported = any(one["accepted_value"] == message["value"] for _, one in reports) or any(
            one["to"] == uid and one.get("had", [None])[-1] == value
            for one in change.before["under_way"]
        )
        if is_reported and wanted and value not in wanted and " " not in value:
            yield f"{uid} hears of a vote for {_name(value)}, and must propose that"


def _causes(change: Change) -> Iterator[str]:
    """Yield what was remarkable on the way, the most important first."""
    if change.before["servers"] == change.after["servers"]:
        return
    for uid, _ in change.of("takeover"):
        yield f"{uid} hears no result, and takes over the vote"
    successful = {uid for uid, _ in change.of("resolved")}
    for uid, fields in change.of("timer fired"):
        if fields["timer"] == "retransmit" and uid in successful:
            yield f"{uid} gets too few answers, and asks again"
    yield from _adoptions(change)
    for uid, _ in change.of("round lost"):
        yield f"{uid} is outbid"
    for uid, _ in change.of("forwarded"):
        yield f"{uid} passes the request on"


def _results(change: Change) -> Iterator[str]:
    """Yield how things stand now, the most important first; there is always something."""
    servers = change.after["servers"]
    yield from _reads(change)
    known = _known(change.before)
    news = [(slot, word) for slot, word in _known(change.after).items() if slot not in known]
    if said := [_decision(slot, word, change.after) for slot, word in news if word != "nothing"]:
        yield ", and ".join(said[-2:])
    for order in change.after["orders"]:
        if not order.keys() & {"told", "orphaned"} and servers[order["at"]]["status"] == "up":
            waiter = "the question" if order["value"] == "read" else _name(order["value"])
            yield f"{order['at']} cannot get a majority of answers, so {waiter} must wait"
    for uid, server in servers.items():
        if server.get("voteless"):
            yield f"{uid} may have voted before it lost its disk, so it must not vote yet"
        if server["at"] > change.before["servers"][uid]["at"]:
            yield f"{uid} learns what was chosen"
    awake = sum(server["status"] == "up" for server in servers.values())
    if 2 * awake <= len(servers):
        yield "without a majority, nothing new can be decided"
    for order in change.after["orders"]:
        if "told" not in order and order["value"] != "read":
            yield f"{_name(order['value'])} gets no answer from {order['at']}"
    yield "a majority is awake, and has nothing left to decide"


def _reads(change: Change) -> Iterator[str]:
    for order in change.after["orders"]:
        is_answered = order.get("told", "nothing") != "nothing"
        if order["value"] == "read" and is_answered and order not in change.before["orders"]:
            verdict = "out of date" if order.get("stale") else "up to date"
            yield f"{order['at']} answers {order['told']}, which is {verdict}"


def _known(scene: Scene) -> dict[int, str]:
    """Return the slots that any server has learned."""
    lists = (server.get("list", ()) for server in scene["servers"].values())
    return dict(sorted(tuple(entry) for entries in lists for entry in entries))


def _decision(slot: int, word: str, scene: Scene) -> str:
    if "has_slots" not in scene:
        return f"the ticket goes to {word}"
    return f"slot {slot} {'says' if ' ' in word else 'goes to'} {_name(word)}"


def _value(link: object) -> str:
    return _name(word_of(link))


def _name(word: str) -> str:
    """Write a value for a sentence: without its order id, and in quotes if it is several words."""
    return f"“{word}”" if " " in word else word.partition("#")[0]


def _sentence(words: str) -> str:
    # A value stays in lower case, or it would read as the name of a server.
    is_value = words.partition(" ")[0] in VALUES
    return f"{words if is_value else capitalized(words)}."
