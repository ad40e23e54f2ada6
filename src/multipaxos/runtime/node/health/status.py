"""
The reports that a server gives about itself: its status, members, readiness and history.

A member's birth is empty until the member may vote.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from composable_paxos import LOWEST, PeerID, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import DecidedLink
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.successor_chains import predecessor_of
from multipaxos.configuration.address import Address, address_or_none
from multipaxos.configuration.config import Config
from multipaxos.machines.charter import Charter
from multipaxos.machines.keyspace.databases import key_counts
from multipaxos.machines.keyspace.pages import HEADER_PREFIX
from multipaxos.machines.maps import Map
from multipaxos.runtime.node.health.quorum_loss import member_link_number
from multipaxos.runtime.node.operator_log import release
from multipaxos.runtime.peers.address_book import PeerPosition
from multipaxos.server_status import LeaseStatus, MemberStatus, ServerStatus
from multipaxos.trace import plain, quoted

HISTORY_BYTES_MAX = 16 * 2**20
"""The maximum size, in bytes, of a reply that lists the latest links."""
HISTORY_INITIAL_LINKS = 256
"""
The number of links that are loaded in the first attempt to build a history reply.

If more were requested, and the reply is still within its size limit, more are loaded.
"""
WAITS_TO_BE_ADDED = "waits to be added"
NOT_A_MEMBER_YET = "it is not a member of the cluster yet"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAddresses:
    """A server's *peer* and *client* addresses; None if unknown."""

    peer: Address | None
    client: Address | None


def addresses(
    charter: Charter | None, config: Config, peer_in_use: Callable[[PeerID], Address | None]
) -> dict[PeerID, ServerAddresses]:
    """
    Return each server's addresses.

    The addresses come from *config* or from *charter*.

    If both list a server, the addresses in *charter* are chosen only if its peer address is the one
    in use. ``peer_in_use(uid)`` returns the address to which messages for that server are actually
    sent.
    """
    by_server = {
        uid: ServerAddresses(peer=server.peer, client=server.client)
        for uid, server in config.servers.items()
    }
    if charter is None:
        return by_server
    for member in charter.members:
        replicated = ServerAddresses(
            peer=address_or_none(member.peer), client=address_or_none(member.client)
        )
        if member.uid not in by_server or (
            replicated.peer and replicated.peer == peer_in_use(member.uid)
        ):
            by_server[member.uid] = replicated
    return by_server


def replica_status(
    replica: BaseReplicatedValue,
    seconds_left: Callable[[Timer], float],
    addresses: Mapping[PeerID, ServerAddresses],
) -> ServerStatus:
    """Return the part of the status that *replica* knows; *seconds_left* queries its timers."""
    acceptor = replica.paxos.state
    charter = replica.snapshot.charter
    is_out = is_out_of_cluster(replica)
    is_waiting = not (replica.chain_id or _is_rejected_by_members(replica))
    return ServerStatus(
        uid=replica.uid,
        cluster=replica.membership.cluster,
        chain=replica.chain_id,
        succeeds=predecessor_of(replica.founding),
        link=replica.instance - 1,
        state=replica.machine.kind,
        release=release(),
        machine_version=replica.newest_machine.version,
        holds_version=replica.holds_version,
        value=None if is_out else replica.machine.summary(replica.snapshot.value),
        has_keys=isinstance(replica.snapshot.value, Map),
        master=replica.master,
        lease=_lease_status(replica, seconds_left),
        promised=_format_proposal(acceptor.promised_id),
        accepted=_format_proposal(acceptor.accepted_id),
        queue_length=len(replica.queue),
        waits_for=list(replica.waits_for()) if is_waiting else [],
        sits_out=_may_not_vote_yet(replica),
        members=None if charter is None else _member_statuses(charter, addresses),
        rules=None if charter is None else charter.rules,
        charter_since=None if charter is None else charter.since,
        quota_used_bytes=replica.snapshot.tally().bytes,
        database_bytes=database_sizes(replica),
        valkeys=[] if is_out else stored_valkeys(replica),
    )


def database_sizes(replica: BaseReplicatedValue) -> dict[int, int]:
    """Return the size in bytes of each database that has keys."""
    sized_state = replica.snapshot.tally()
    return {
        number: sized_state.database_bytes(number) for number in key_counts(replica.snapshot.value)
    }


def stored_valkeys(replica: BaseReplicatedValue) -> list[dict[str, Any]]:
    """Return the name, database and size of each external Valkey server's log and snapshot."""
    sized_state = replica.snapshot.tally()
    indexes = {
        number: sized_state.key_index_of(number).valkeys
        for number in (0, *sorted(sized_state.other_databases))
    }
    return [
        {"name": name, "database": number, "bytes": valkeys.sizes[name]}
        for number, valkeys in indexes.items()
        for name in sorted(valkeys.valid_valkey_names(replica.snapshot.time))
    ]


def members(
    replica: BaseReplicatedValue,
    *,
    silence_seconds: Mapping[str, float | None],
    addresses: Mapping[PeerID, ServerAddresses],
) -> str:
    """
    Return the members and their last known status, as JSON.

    *silence_seconds* has the time since each peer last answered, or None if it never did.
    """
    charter = replica.snapshot.charter
    membership: dict[str, Any] = {"members": None, "rules": None, "charter_since": None}
    if charter is not None:
        membership = {
            "members": [asdict(member) for member in _member_statuses(charter, addresses)],
            "rules": asdict(charter.rules),
            "charter_since": charter.since,
        }
    silence = {**silence_seconds, replica.uid: 0.0}
    for member in membership["members"] or ():
        uid = member["uid"]
        member["link"] = member_link_number(replica, uid)
        member["silent_seconds"] = silence.get(uid)
    if membership["rules"] is not None:
        # List the quota apart from the other rules, because an old release of the client library
        # fails on a rule that it does not know.
        membership["later_rules"] = {"quota_mib": membership["rules"].pop("quota_mib")}
    identity = {
        "uid": replica.uid,
        "cluster": replica.membership.cluster,
        "chain": replica.chain_id,
        "succeeds": predecessor_of(replica.founding),
        "link": replica.instance - 1,
        "master": replica.master,
    }
    return json.dumps({**identity, **membership})


def _member_statuses(
    charter: Charter, addresses: Mapping[PeerID, ServerAddresses]
) -> list[MemberStatus]:
    return [
        MemberStatus(
            uid=member.uid,
            votes=bool(member.birth),
            replaces=member.replaces or None,
            peer=_text_or_none(addresses[member.uid].peer),
            client=_text_or_none(addresses[member.uid].client),
        )
        for member in charter.members
    ]


def _text_or_none(address: Address | None) -> str | None:
    return None if address is None else str(address)


def is_out_of_cluster(replica: BaseReplicatedValue) -> bool:
    """
    Return whether the server is not a member of the cluster, or its chain has been replaced.

    Such a server must not reveal any data: nobody updates its file of user accounts any more, so
    the server may still accept revoked passwords.
    """
    return replica.is_outsider or replica.superseded_by is not None


def phase(replica: BaseReplicatedValue) -> str:
    """Describe the server's progress towards serving. "No memory" means no stored state."""
    if _is_rejected_by_members(replica):
        return WAITS_TO_BE_ADDED
    if not replica.chain_id:
        awaited = "the operator" if replica.founding_refusal else "the others"
        return f"no memory: waiting for {', '.join(replica.waits_for()) or awaited}"
    if replica.is_outsider:
        return "removed" if replica.was_member else WAITS_TO_BE_ADDED
    if not replica.is_member:
        return "joining"
    if _may_not_vote_yet(replica):
        return f"sitting out until link {replica.votes_from}"
    return "serving"


def _may_not_vote_yet(replica: BaseReplicatedValue) -> bool:
    """Return whether the server is a member that may not vote yet."""
    return bool(replica.chain_id) and replica.is_member and replica.instance < replica.votes_from


def _is_rejected_by_members(replica: BaseReplicatedValue) -> bool:
    """
    Return whether the server has not joined the cluster yet, and is being turned away.

    It is turned away if some members have answered it, and none of them lists it as a voter.
    """
    reported_positions = replica.whereabouts.values()
    positions = [position for position in reported_positions if position.founding is not None]
    is_unlisted = bool(positions) and all(position.excludes(replica.uid) for position in positions)
    return is_unlisted and not replica.chain_id


def why_not_ready(
    replica: BaseReplicatedValue,
    why_unhealthy: str | None,
    first_peer_positions: Mapping[PeerID, PeerPosition],
) -> str | None:
    """
    Describe what the server is waiting for; return None if it is ready.

    *first_peer_positions* maps each peer to the position (chain id and link number) in the first
    message that this server process received from it.
    """
    reason = replica.founding_refusal or _why_not_voting(replica) or why_unhealthy
    if reason is not None:
        return reason
    target_link = _catch_up_target(replica, first_peer_positions)
    if replica.instance < target_link:
        return f"it is at link {replica.instance}, and the others were at {target_link} already"
    return None


def _why_not_voting(replica: BaseReplicatedValue) -> str | None:
    if replica.is_outsider or _is_rejected_by_members(replica):
        is_removed = phase(replica) == "removed"
        return "it was removed from the cluster" if is_removed else NOT_A_MEMBER_YET
    if replica.memoryless:  # It has no stored state.
        awaited_peers = ", ".join(replica.waits_for())
        # Keep this wording: install.sh greps for "no memory".
        return f"it has no memory yet, and is waiting for {awaited_peers or 'the others'}"
    if not replica.chain_id:
        return "it does not know the chain yet, and is waiting for link 0"
    if not replica.is_member:
        return NOT_A_MEMBER_YET
    if replica.instance < replica.votes_from:
        return (
            "it may have forgotten votes, so it does not vote on the links below "
            f"{replica.votes_from}, and link {replica.instance} is in progress"
        )
    return None


def _catch_up_target(
    replica: BaseReplicatedValue, first_peer_positions: Mapping[PeerID, PeerPosition]
) -> int:
    """
    Return the number of the link that this server must reach to count as caught up.

    Until this server has caught up, it is not safe to stop another server.

    Each peer reports a link number in the first message that this server process receives from it.
    The result is the highest of those numbers. Once a majority has reported, every link that was
    decided before this process started has a lower number, because any two majorities overlap.
    """
    links = (link for chain, link in first_peer_positions.values() if chain == replica.chain_id)
    return max(links, default=0)


def describe_position(replica: BaseReplicatedValue, *, shows_value: bool) -> str:
    """Describe the link that the server has reached, and with *shows_value* what it stores."""
    if replica.memoryless:
        return "no state yet"
    if replica.instance == 0:
        return "no link yet"
    link = f"link {replica.instance - 1}"
    return f"{link}, {_describe_value(replica)}" if shows_value else link


def _describe_value(replica: BaseReplicatedValue) -> str:
    value = replica.snapshot.value
    # HEADER_PREFIX marks an encoded collection, such as a list.
    if value is None or (isinstance(value, str) and not value.startswith(HEADER_PREFIX)):
        return quoted(value)
    return replica.machine.summary(value) or "nothing"


def history(load_newest: Callable[[int], Sequence[DecidedLink]], count: int) -> str:
    """
    Return the latest links as JSON: the number and the content of each.

    The content has the same format as in a trace file. ``load_newest(n)`` loads the latest n links.
    At most *count* links are returned, and fewer if their size would exceed HISTORY_BYTES_MAX.
    """
    load_count = min(count, HISTORY_INITIAL_LINKS)
    while True:
        links = load_newest(load_count)
        encoded = [
            json.dumps({"link": decided.number, "holds": plain(decided.link)}) for decided in links
        ]
        is_full = sum(map(len, encoded)) > HISTORY_BYTES_MAX
        if is_full or len(links) < load_count or load_count >= count:
            break
        load_count = min(count, 4 * load_count)
    while len(encoded) > 1 and sum(map(len, encoded)) > HISTORY_BYTES_MAX:
        del encoded[0]
    return f"[{', '.join(encoded)}]"


def _lease_status(
    replica: BaseReplicatedValue, seconds_left: Callable[[Timer], float]
) -> LeaseStatus | None:
    # The master holds the lease. A follower "respects" it, by waiting for it to expire.
    kind = "respected" if replica.lease is None else "held"
    seconds = seconds_left(replica.lease or Timer.FOREIGN_LEASE)
    if seconds > 0:
        return LeaseStatus(kind=kind, seconds_left=round(seconds, 3))
    return None


def _format_proposal(proposal_id: ProposalID) -> str | None:
    return None if proposal_id == LOWEST else str(proposal_id)
