"""Reconstruct a cluster's state from its trace, event by event, so that each can be explained."""

from typing import Any

from multipaxos.instruments.diagram.trace_merge import CHOICES_MAX
from multipaxos.instruments.lab.explain.ballots import ReportedAcceptance, proposer_of
from multipaxos.instruments.lab.explain.state import (
    ChosenValue,
    ClusterState,
    ServerState,
    Vote,
    message_key,
)
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.events import Fields
from multipaxos.trace.descriptions.values import NO_PROPOSAL
from multipaxos.trace.plain import master_elected_by, voters_in


def apply_event(cluster: ClusterState, event: TraceEvent, event_index: int) -> None:
    """Update *cluster* with the next *event* of the trace."""
    # Headers, partitions ("wires") and invariant violations change no server's state.
    if event.kind in ("trace", "wires", "violated"):
        return
    server = cluster.server(event.server)
    _apply_round_event(cluster, server, event, event_index)
    _apply_progress_event(cluster, server, event)
    _apply_lease_event(server, event)
    _apply_client_event(cluster, server, event)
    _apply_process_event(server, event)


def _apply_round_event(
    cluster: ClusterState, server: ServerState, event: TraceEvent, event_index: int
) -> None:
    fields = event.fields
    match event.kind:
        case "sent":
            _on_sent(cluster, server, fields, event_index)
        case "delivered":
            _on_delivered(cluster, server, fields, event_index)
        case "dropped" if fields["message"]["type"] == "Accept":
            _record_first_accept(cluster, fields["instance"], fields["message"], event_index)
        case "promised":
            _on_promised(cluster, server, fields)
        case "accepted":
            _on_accepted(cluster, server, fields, event_index)
        # A Nack from the proposer's own acceptor, which has promised a higher id, is never sent.
        case "refused" if fields["reason"] == "promised" and fields["sender"] == server.uid:
            proposal_id = fields["message"]["proposal_id"]
            ballot = cluster.ballots.get_or_create(fields["instance"], proposal_id)
            ballot.record_refusal(server.uid)
        case "round lost":
            server.lost_rounds += 1
        case "chosen":
            _on_chosen(cluster, fields, event_index)


def _apply_progress_event(cluster: ClusterState, server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "resolved" | "learned":  # It has counted a quorum itself, or was told by a peer.
            server.advance_to(fields["instance"] + 1)
            cluster.record_election(fields["instance"], fields["link"])
            server.master = master_elected_by(fields["link"]) or server.master
        case "caught up":
            server.advance_to(fields["instance"])
        case "saved":
            server.last_save = fields
            server.votes_from = fields["votes_from"]  # The first link on which it may vote.
            if server.link is None:
                server.advance_to(fields["instance"])
        case "rejoined":
            server.votes_from = fields["votes_from"]
        case "members":
            server.members = voters_in(fields["charter"])


def _apply_lease_event(server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "lease began":
            server.lease = fields
            server.master = server.uid
        # Only a buggy master restarts the timer of its current lease.
        case "timer set" if server.lease is not None and server.lease["lease"] == fields["timer"]:
            server.lease = {**server.lease, "until": event.seconds + fields["after"]}
        case "lease ended":
            server.lease = None
        case "foreign lease":  # Another server is master.
            server.respected_lease = fields
            server.master = fields["master"]
        case "timer fired" if fields["timer"] == "foreign lease":
            server.respected_lease = None


def _apply_client_event(cluster: ClusterState, server: ServerState, event: TraceEvent) -> None:
    fields = event.fields
    match event.kind:
        case "called":
            server.pending_requests[fields["request"]] = fields
            cluster.acknowledged_link_at_call.setdefault(
                fields["request"], cluster.newest_acknowledged_link
            )
        case "answered":  # The replica has produced the outcome.
            server.pending_requests.pop(fields["request"], None)
        case "returned":  # The client's call has ended.
            server.pending_requests.pop(fields["request"], None)
            cluster.acknowledged_link_at_call.pop(fields["request"], None)
            if fields["status"] == "ok":
                cluster.newest_acknowledged_link = max(
                    cluster.newest_acknowledged_link, fields["link"]
                )


def _apply_process_event(server: ServerState, event: TraceEvent) -> None:
    match event.kind:
        case "crashed" | "stopped" | "halted":
            server.stop()
        case "started":
            server.start(has_saved_state=event.fields["memory"])
        case "wiped":  # Its disk was erased.
            server.last_save = None
        case "disk" if event.fields["fault"] in ("lost writes", "torn write"):
            # After a restart, the server will not find what it saved.
            server.last_save = None
            server.is_fully_traced = False


def _on_sent(cluster: ClusterState, server: ServerState, fields: Fields, event_index: int) -> None:
    message = fields["message"]
    link = fields["instance"]
    server.advance_to(link)
    if "proposal_id" in message:
        cluster.sent_message_keys.add(message_key(fields))
        server.observe_proposal(link, message["proposal_id"])
    if message["type"] in ("Prepare", "Accept") and link == server.link:
        server.own_proposal_id = message["proposal_id"]
    if message["type"] == "Accept":
        _record_first_accept(cluster, link, message, event_index)


def _record_first_accept(cluster: ClusterState, link: int, message: Any, event_index: int) -> None:
    ballot = cluster.ballots.get_or_create(link, message["proposal_id"])
    if ballot.first_accept_index is None:
        ballot.first_accept_index = event_index
        ballot.value = message["value"]
        cluster.last_proposed_ballot = cluster.ballots.in_link(link).get(ballot.proposal_id)


def _on_delivered(
    cluster: ClusterState, server: ServerState, fields: Fields, event_index: int
) -> None:
    message = fields["message"]
    link = fields["instance"]
    for field in ("proposal_id", "accepted_id", "promised_id"):
        if field in message:
            server.observe_proposal(link, message[field])
    match message["type"]:
        case "Accept":
            _record_first_accept(cluster, link, message, event_index)
        case "Promise":
            _on_promise_delivered(cluster, server, message, link, event_index)
        case "Accepted":
            ballot = cluster.ballots.get_or_create(link, message["proposal_id"])
            ballot.record_acceptance(message["acceptor"], event_index)
            server.acceptors_seen(link, message["proposal_id"])[message["acceptor"]] = None
        case "Nack" if link == server.link:
            ballot = cluster.ballots.get_or_create(link, message["proposal_id"])
            ballot.record_refusal(message["acceptor"])


def _on_promise_delivered(
    cluster: ClusterState, server: ServerState, message: Any, link: int, event_index: int
) -> None:
    acceptor = message["acceptor"]
    accepted_id = message["accepted_id"]
    if accepted_id != NO_PROPOSAL:
        reported_ballot = cluster.ballots.get_or_create(link, accepted_id)
        reported_ballot.record_acceptance(acceptor, event_index)
        if reported_ballot.value is None:
            reported_ballot.value = message["accepted_value"]
    ballot = cluster.ballots.get_or_create(link, message["proposal_id"])
    if (
        ballot.first_accept_index is None
        and server.link in (None, link)
        and server.uid == ballot.proposer
    ):
        ballot.record_promise(acceptor, ReportedAcceptance(accepted_id, message["accepted_value"]))


def _on_promised(cluster: ClusterState, server: ServerState, fields: Fields) -> None:
    link = fields["instance"]
    proposal_id = fields["proposal_id"]
    server.advance_to(link)
    vote = server.vote(link)
    vote.promised = proposal_id
    server.observe_proposal(link, proposal_id)
    ballot = cluster.ballots.get_or_create(link, proposal_id)
    if proposer_of(proposal_id) == server.uid:
        server.own_proposal_id = proposal_id
        if ballot.first_accept_index is None:
            ballot.record_promise(server.uid, ReportedAcceptance(fields["accepted_id"], vote.value))


def _on_accepted(
    cluster: ClusterState, server: ServerState, fields: Fields, event_index: int
) -> None:
    link = fields["instance"]
    proposal_id = fields["proposal_id"]
    server.advance_to(link)
    server.votes[link] = Vote(proposal_id, proposal_id, fields["value"])
    server.observe_proposal(link, proposal_id)
    server.acceptors_seen(link, proposal_id)[server.uid] = None
    _record_first_accept(cluster, link, fields, event_index)
    cluster.ballots.get_or_create(link, proposal_id).record_acceptance(server.uid, event_index)


def _on_chosen(cluster: ClusterState, fields: Fields, event_index: int) -> None:
    link = fields["instance"]
    proposal_id = fields["proposal_id"]
    acceptors = tuple(fields["acceptors"])
    choice = ChosenValue(event_index, link, proposal_id, fields["value"], acceptors)
    cluster.choices.append(choice)
    link_choices = cluster.choices_by_link.setdefault(link, [])
    if len(link_choices) < CHOICES_MAX:
        link_choices.append(choice)
    cluster.record_election(link, fields["value"])
    ballot = cluster.ballots.get_or_create(link, proposal_id)
    for uid in acceptors:
        ballot.record_acceptance(uid, event_index)
