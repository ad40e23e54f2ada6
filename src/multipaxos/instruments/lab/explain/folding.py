"""Update the known state of the cluster, event by event."""

from typing import Any

from multipaxos.instruments.diagram.reading import CHOICES_MAX
from multipaxos.instruments.lab.explain.ballots import Report, proposer_of
from multipaxos.instruments.lab.explain.state import Choice, ClusterState, ServerState, Vote, key_of
from multipaxos.trace import TraceEvent
from multipaxos.trace.plain import master_in, voters_in
from multipaxos.trace.words.events import Fields
from multipaxos.trace.words.values import NOTHING


def take(past: ClusterState, event: TraceEvent, place: int) -> None:
    """Apply *event*, at index *place*, to *past*."""
    if event.kind in ("trace", "wires", "violated"):
        return
    server = past.server(event.server)
    _take_round(past, server, event, place)
    _take_progress(past, server, event)
    _take_lease(server, event)
    _take_request(past, server, event)
    _take_process(server, event)


def _take_round(past: ClusterState, server: ServerState, event: TraceEvent, place: int) -> None:
    fields = event.fields
    match event.kind:
        case "sent":
            _sent(past, server, fields, place)
        case "delivered":
            _delivered(past, server, fields, place)
        case "dropped" if fields["message"]["type"] == "Accept":
            _asked(past, fields["instance"], fields["message"], place)
        case "promised":
            _promised(past, server, fields)
        case "accepted":
            _accepted(past, server, fields, place)
        # A refusal by the proposer's own acceptor never crosses the network.
        case "refused" if fields["reason"] == "promised" and fields["sender"] == server.uid:
            past.ballots.of(fields["instance"], fields["message"]["proposal_id"]).refuse(server.uid)
        case "round lost":
            server.lost += 1
        case "chosen":
            _chosen(past, fields, place)


def _take_progress(past: ClusterState, server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "resolved" | "learned":
            server.enter(fields["instance"] + 1)
            past.name_master(fields["instance"], fields["link"])
            server.master = master_in(fields["link"]) or server.master
        case "caught up":
            server.enter(fields["instance"])
        case "saved":
            server.disk, server.votes_from = fields, fields["votes_from"]
            if server.link is None:
                server.enter(fields["instance"])
        case "rejoined":
            server.votes_from = fields["votes_from"]
        case "members":
            server.members = voters_in(fields["charter"])


def _take_lease(server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "lease began":
            server.lease, server.master = fields, server.uid
        # A correct master never restarts the timer of the lease that it trusts.
        case "timer set" if server.lease is not None and server.lease["lease"] == fields["timer"]:
            server.lease = {**server.lease, "until": event.seconds + fields["after"]}
        case "lease ended":
            server.lease = None
        case "foreign lease":
            server.foreign, server.master = fields, fields["master"]
        case "timer fired" if fields["timer"] == "foreign lease":
            server.foreign = None


def _take_request(past: ClusterState, server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "called":
            server.requests[fields["request"]] = fields
            past.called.setdefault(fields["request"], past.told)
        case "answered":
            server.requests.pop(fields["request"], None)
        case "returned":
            server.requests.pop(fields["request"], None)
            past.called.pop(fields["request"], None)
            if fields["status"] == "ok":
                past.told = max(past.told, fields["link"])


def _take_process(server: ServerState, event: TraceEvent) -> None:
    match event.kind:
        case "crashed" | "stopped" | "halted":
            server.stop()
        case "started":
            server.start(memory=event.fields["memory"])
        case "wiped":
            server.disk = None
        case "disk" if event.fields["fault"] in ("lost writes", "torn write"):
            # After a restart it will not find what it saved.
            server.disk, server.is_seen_whole = None, False


def _sent(past: ClusterState, server: ServerState, fields: Fields, place: int) -> None:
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
        past.last_asked = past.ballots.in_link(link).get(ballot.proposal_id)


def _delivered(past: ClusterState, server: ServerState, fields: Fields, place: int) -> None:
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
            past.ballots.of(link, message["proposal_id"]).refuse(message["acceptor"])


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


def _promised(past: ClusterState, server: ServerState, fields: Fields) -> None:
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


def _accepted(past: ClusterState, server: ServerState, fields: Fields, place: int) -> None:
    link, proposal_id = fields["instance"], fields["proposal_id"]
    server.enter(link)
    server.votes[link] = Vote(proposal_id, proposal_id, fields["value"])
    server.meet(link, proposal_id)
    server.count(link, proposal_id)[server.uid] = None
    _asked(past, link, fields, place)
    past.ballots.of(link, proposal_id).accept(server.uid, place)


def _chosen(past: ClusterState, fields: Fields, place: int) -> None:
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
