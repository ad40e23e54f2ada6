"""Update the known state of the cluster, with one function per kind of event."""

from collections.abc import Callable, Mapping
from typing import Any

from multipaxos.instruments.diagram.reading import CHOICES_MAX
from multipaxos.instruments.lab.explain.ballots import Report, proposer_of
from multipaxos.instruments.lab.explain.state import (
    Choice,
    ClusterState,
    ServerState,
    Vote,
    key_of,
)
from multipaxos.trace import TraceEvent
from multipaxos.trace.words.values import NOTHING


def take(past: ClusterState, event: TraceEvent, place: int) -> None:
    """Apply *event*, at index *place*, to *past*."""
    step = _STEPS.get(event.kind)
    if step is not None:
        step(past, past.server(event.server), event, place)


def _sent(past: ClusterState, server: ServerState, event: TraceEvent, place: int) -> None:
    fields: Any = event.fields
    message, link = fields["message"], fields["instance"]
    server.enter(link)
    if "proposal_id" in message:
        past.sent.add(key_of(fields))
        server.meet(link, message["proposal_id"])
    if message["type"] in ("Prepare", "Accept") and link == server.link:
        server.round = message["proposal_id"]
    if message["type"] == "Accept":
        _asked(past, link, message, place)


def _asked(past: ClusterState, link: int, message: Any, place: int) -> None:
    ballot = past.ballots.of(link, message["proposal_id"])
    if ballot.asked is None:
        ballot.asked, ballot.value = place, message["value"]


def _delivered(past: ClusterState, server: ServerState, event: TraceEvent, place: int) -> None:
    fields: Any = event.fields
    message, link = fields["message"], fields["instance"]
    for field in ("proposal_id", "accepted_id", "promised_id"):
        if field in message:
            server.meet(link, message[field])
    match message["type"]:
        case "Accept":
            _asked(past, link, message, place)
        case "Promise":
            _promise_arrived(past, server, message, link, place)
        case "Accepted":
            ballot = past.ballots.of(link, message["proposal_id"])
            ballot.accept(message["acceptor"], place)
            server.count(link, message["proposal_id"])[message["acceptor"]] = None
        case "Nack" if link == server.link:
            ballot = past.ballots.of(link, message["proposal_id"])
            ballot.refuse(message["acceptor"], message["promised_id"])


def _promise_arrived(
    past: ClusterState, server: ServerState, message: Any, link: int, place: int
) -> None:
    acceptor, accepted_id = message["acceptor"], message["accepted_id"]
    if accepted_id != NOTHING:
        earlier = past.ballots.of(link, accepted_id)
        earlier.accept(acceptor, place)
        if earlier.value is None:
            earlier.value = message["accepted_value"]
    ballot = past.ballots.of(link, message["proposal_id"])
    if ballot.asked is None and server.link in (None, link) and server.uid == ballot.proposer:
        ballot.promise(acceptor, Report(accepted_id, message["accepted_value"]))


def _dropped(past: ClusterState, _server: ServerState, event: TraceEvent, place: int) -> None:
    fields: Any = event.fields
    if fields["message"]["type"] == "Accept":
        _asked(past, fields["instance"], fields["message"], place)


def _promised(past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    fields: Any = event.fields
    link, proposal_id = fields["instance"], fields["proposal_id"]
    server.enter(link)
    vote = server.vote(link)
    vote.promised = proposal_id
    server.meet(link, proposal_id)
    ballot = past.ballots.of(link, proposal_id)
    if proposer_of(proposal_id) == server.uid:
        server.round = proposal_id
        if ballot.asked is None:
            ballot.promise(server.uid, Report(fields["accepted_id"], vote.value))


def _refused(past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    # A refusal by the proposer's own acceptor never crosses the network.
    fields: Any = event.fields
    if fields["reason"] == "promised" and fields["sender"] == server.uid:
        ballot = past.ballots.of(fields["instance"], fields["message"]["proposal_id"])
        ballot.refuse(server.uid, fields["promised_id"])


def _accepted(past: ClusterState, server: ServerState, event: TraceEvent, place: int) -> None:
    fields: Any = event.fields
    link, proposal_id = fields["instance"], fields["proposal_id"]
    server.enter(link)
    server.votes[link] = Vote(proposal_id, proposal_id, fields["value"])
    server.meet(link, proposal_id)
    server.count(link, proposal_id)[server.uid] = None
    _asked(past, link, fields, place)
    past.ballots.of(link, proposal_id).accept(server.uid, place)


def _chosen(past: ClusterState, _server: ServerState, event: TraceEvent, place: int) -> None:
    fields: Any = event.fields
    link, proposal_id = fields["instance"], fields["proposal_id"]
    acceptors = tuple(fields["acceptors"])
    choice = Choice(place, link, proposal_id, fields["value"], acceptors)
    past.choices.append(choice)
    of_link = past.chosen.setdefault(link, [])
    if len(of_link) < CHOICES_MAX:
        of_link.append(choice)
    past.name_master(link, fields["value"])
    ballot = past.ballots.of(link, proposal_id)
    for uid in acceptors:
        ballot.accept(uid, place)


def _closed(past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    fields: Any = event.fields
    server.enter(fields["instance"] + 1)
    link = fields["link"]
    past.name_master(fields["instance"], link)
    if isinstance(link, dict) and link.get("type") == "NewMaster":
        server.master = link["uid"]


def _caught_up(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    server.enter(event.fields["instance"])  # type: ignore[arg-type]


def _saved(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    fields: Any = event.fields
    server.disk = fields
    server.votes_from = fields["votes_from"]
    if server.link is None:
        server.enter(fields["instance"])


def _round_lost(_past: ClusterState, server: ServerState, _event: TraceEvent, _place: int) -> None:
    server.lost += 1


def _lease_began(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    server.lease, server.master = event.fields, server.uid


def _timer_set(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    fields: Any = event.fields
    if server.lease is not None and server.lease["lease"] == fields["timer"]:
        # A correct master never restarts the timer of the lease that it trusts.
        server.lease = {**server.lease, "until": event.seconds + fields["after"]}


def _lease_ended(_past: ClusterState, server: ServerState, _event: TraceEvent, _place: int) -> None:
    server.lease = None


def _foreign_lease(
    _past: ClusterState, server: ServerState, event: TraceEvent, _place: int
) -> None:
    server.foreign, server.master = event.fields, str(event.fields["master"])


def _timer_fired(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    if event.fields["timer"] == "foreign lease":
        server.foreign = None


def _called(past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    request = str(event.fields["request"])
    server.requests[request] = event.fields
    past.called.setdefault(request, past.told)


def _answered(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    server.requests.pop(str(event.fields["request"]), None)


def _returned(past: ClusterState, server: ServerState, event: TraceEvent, place: int) -> None:
    _answered(past, server, event, place)
    fields: Any = event.fields
    past.called.pop(str(fields["request"]), None)
    if fields["status"] == "ok":
        past.told = max(past.told, fields["link"])


def _stopped(_past: ClusterState, server: ServerState, _event: TraceEvent, _place: int) -> None:
    server.stop()


def _started(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    server.start(memory=bool(event.fields["memory"]))


def _wiped(_past: ClusterState, server: ServerState, _event: TraceEvent, _place: int) -> None:
    server.disk = None


def _rejoined(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    server.votes_from = int(event.fields["votes_from"])  # type: ignore[call-overload]


def _members(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    charter: Any = event.fields["charter"]
    server.members = tuple(one["uid"] for one in charter["members"] if one["birth"])


def _disk(_past: ClusterState, server: ServerState, event: TraceEvent, _place: int) -> None:
    if event.fields["fault"] in ("lost writes", "torn write"):
        # After a restart it will not find what it saved.
        server.disk, server.is_seen_whole = None, False


_STEPS: Mapping[str, Callable[[ClusterState, ServerState, TraceEvent, int], None]] = {
    "sent": _sent,
    "delivered": _delivered,
    "dropped": _dropped,
    "promised": _promised,
    "accepted": _accepted,
    "refused": _refused,
    "chosen": _chosen,
    "resolved": _closed,
    "learned": _closed,
    "caught up": _caught_up,
    "saved": _saved,
    "round lost": _round_lost,
    "timer set": _timer_set,
    "timer fired": _timer_fired,
    "lease began": _lease_began,
    "lease ended": _lease_ended,
    "foreign lease": _foreign_lease,
    "called": _called,
    "answered": _answered,
    "returned": _returned,
    "crashed": _stopped,
    "stopped": _stopped,
    "halted": _stopped,
    "started": _started,
    "wiped": _wiped,
    "rejoined": _rejoined,
    "members": _members,
    "disk": _disk,
}
