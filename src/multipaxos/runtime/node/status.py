"""The reports that a server gives about itself: its status, members, readiness and history."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from immutables import Map

from composable_paxos import LOWEST, PeerID, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import DecidedLink
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.succession import predecessor_of
from multipaxos.configuration.address import Address, address_or_none
from multipaxos.configuration.config import Config
from multipaxos.machines.charter import Charter
from multipaxos.machines.keyspace.databases import key_counts
from multipaxos.machines.keyspace.pages import HEAD
from multipaxos.runtime.node.majority import link_at
from multipaxos.runtime.node.operator_log import release
from multipaxos.runtime.peers.address_book import Position
from multipaxos.trace import plain, quoted

HISTORY_BYTES_MAX = 16 * 2**20
"""The maximum size, in bytes, of a reply that lists the latest log entries."""
HISTORY_LINKS_AT_FIRST = 256
"""
The number of log entries that are loaded in the first attempt to build a history reply.

If more were requested, and the reply is still within its size limit, more are loaded.
"""
WAITS_TO_BE_ADDED = "waits to be added"
NOT_A_MEMBER_YET = "it is not a member of the cluster yet"


@dataclass(frozen=True, slots=True, kw_only=True)
class Addresses:
    """A server's *peer* and *client* addresses; None if unknown."""

    peer: Address | None
    client: Address | None

    def plain(self) -> dict[str, str | None]:
        """Return the addresses as strings."""
        return {
            "peer": None if self.peer is None else str(self.peer),
            "client": None if self.client is None else str(self.client),
        }


def addresses(
    charter: Charter | None, config: Config, peer_in_use: Callable[[PeerID], Address | None]
) -> dict[PeerID, Addresses]:
    """
    Return each server's addresses.

    The addresses come from *config*, or from *charter*, the replicated record of the cluster's
    members.

    If both list a server, the addresses in *charter* are chosen only if its peer address is the one
    in use. ``peer_in_use(uid)`` returns the address to which messages for that server are actually
    sent.
    """
    found = {uid: Addresses(peer=at.peer, client=at.client) for uid, at in config.servers.items()}
    for member in () if charter is None else charter.members:
        told = Addresses(peer=address_or_none(member.peer), client=address_or_none(member.client))
        if member.uid not in found or (told.peer and told.peer == peer_in_use(member.uid)):
            found[member.uid] = told
    return found


def of_replica(
    replica: BaseReplicatedValue, seconds_left: Callable[[Timer], float]
) -> dict[str, object]:
    """Return the part of the status that *replica* knows; *seconds_left* queries its timers."""
    acceptor = replica.paxos.state
    return {
        "uid": replica.uid,
        "cluster": replica.membership.cluster,
        "chain": replica.chain_id,
        "succeeds": predecessor_of(replica.founding),
        "link": replica.instance - 1,
        "state": replica.machine.kind,
        "release": release(),
        "machine_version": replica.newest_machine.version,
        "holds_version": replica.holds_version,
        "value": None if is_dismissed(replica) else replica.machine.summary(replica.snapshot.value),
        "has_keys": isinstance(replica.snapshot.value, Map),
        "master": replica.master,
        "lease": _lease(replica, seconds_left),
        "promised": _proposal(acceptor.promised_id),
        "accepted": _proposal(acceptor.accepted_id),
        "queue_length": len(replica.queue),
        "waits_for": [] if replica.chain_id or _is_turned_away(replica) else [*replica.waits_for()],
        "sits_out": _sits_out(replica),
    }


def of_size(replica: BaseReplicatedValue, state_bytes_max: int) -> dict[str, object]:
    """Return the size of the state, what the server has memory for, and the stored Valkeys."""
    return {
        "quota_used_bytes": replica.snapshot.tally().bytes,
        "memory_for_state_bytes": state_bytes_max,
        "database_bytes": database_sizes(replica),
        "valkeys": [] if is_dismissed(replica) else valkeys_of(replica),
    }


def database_sizes(replica: BaseReplicatedValue) -> dict[int, int]:
    """Return the size in bytes of each database that has keys."""
    sized = replica.snapshot.tally()
    return {number: sized.bytes_of(number) for number in key_counts(replica.snapshot.value)}


def valkeys_of(replica: BaseReplicatedValue) -> list[dict[str, Any]]:
    """Return the name, the database and the size of each stored Valkey."""
    sized = replica.snapshot.tally()
    indexes = {number: sized.notable_of(number).valkeys for number in (0, *sorted(sized.others))}
    return [
        {"name": name, "database": number, "bytes": valkeys.sizes[name]}
        for number, valkeys in indexes.items()
        for name in sorted(valkeys.names(replica.snapshot.time))
    ]


def members(
    replica: BaseReplicatedValue,
    *,
    silence_seconds: Mapping[str, float | None],
    addresses: Mapping[PeerID, Addresses],
) -> str:
    """
    Return the members and their last known status, as JSON.

    *silence_seconds* has the time since each peer last answered, or None if it never did.
    """
    told = of_charter(replica.snapshot.charter, addresses)
    silence = {**silence_seconds, replica.uid: 0.0}
    for member in told["members"] or ():
        uid = member["uid"]
        member["link"] = link_at(replica, uid)
        member["silent_seconds"] = silence.get(uid)
    if told["rules"] is not None:
        # List the quota apart from the other rules, because an old release of the client library
        # fails on a rule that it does not know.
        told["later_rules"] = {"quota_mib": told["rules"].pop("quota_mib")}
    about = {
        "uid": replica.uid,
        "cluster": replica.membership.cluster,
        "chain": replica.chain_id,
        "succeeds": predecessor_of(replica.founding),
        "link": replica.instance - 1,
        "master": replica.master,
    }
    return json.dumps({**about, **told})


def of_charter(charter: Charter | None, addresses: Mapping[PeerID, Addresses]) -> dict[str, Any]:
    """Return the cluster's members and rules as plain values, ready for JSON."""
    if charter is None:
        return {"members": None, "rules": None, "charter_since": None}
    return {
        "members": [
            {
                "uid": member.uid,
                "votes": bool(member.birth),
                "replaces": member.replaces or None,
                **addresses[member.uid].plain(),
            }
            for member in charter.members
        ],
        "rules": asdict(charter.rules),
        "charter_since": charter.since,
    }


def is_dismissed(replica: BaseReplicatedValue) -> bool:
    """
    Tell whether the server is not a member of the cluster, or holds a log that has been replaced.

    Such a server must not reveal any data: nobody updates its file of user accounts any more, so
    the server may still accept revoked passwords.
    """
    return replica.is_outsider or replica.superseded_by is not None


def phase(replica: BaseReplicatedValue) -> str:
    """Describe the server's progress towards serving."""
    if _is_turned_away(replica):
        return WAITS_TO_BE_ADDED
    if not replica.chain_id:
        return f"no memory: waiting for {', '.join(replica.waits_for()) or 'the others'}"
    if replica.is_outsider:
        return "removed" if replica.was_member else WAITS_TO_BE_ADDED
    if not replica.is_member:
        return "joining"
    if _sits_out(replica):
        return f"sitting out until link {replica.votes_from}"
    return "serving"


def _sits_out(replica: BaseReplicatedValue) -> bool:
    """Tell whether the server is a member that may not vote yet."""
    return bool(replica.chain_id) and replica.is_member and replica.instance < replica.votes_from


def _is_turned_away(replica: BaseReplicatedValue) -> bool:
    """
    Tell whether the server has not joined the cluster yet, and is being turned away.

    It is turned away if some members have answered it, and none of them lists it as a voter.
    """
    answers = [at for at in replica.whereabouts.values() if at.founding is not None]
    is_unlisted = bool(answers) and all(at.turns_away(replica.uid) for at in answers)
    return is_unlisted and not replica.chain_id


def why_not_ready(
    replica: BaseReplicatedValue,
    why_not_in_touch: str | None,
    first_heard_at: Mapping[PeerID, Position],
) -> str | None:
    """
    Describe what the server is waiting for; return None if it is ready.

    *first_heard_at* maps each peer to the position (log id and entry number) that the peer reported
    in the first message that this server process received from it.
    """
    why_not = _why_not_voting(replica) or why_not_in_touch
    if why_not is not None:
        return why_not
    others_at = _link_of_others(replica, first_heard_at)
    if replica.instance < others_at:
        return f"it is at link {replica.instance}, and the others were at {others_at} already"
    return None


def _why_not_voting(replica: BaseReplicatedValue) -> str | None:
    if replica.is_outsider or _is_turned_away(replica):
        is_removed = phase(replica) == "removed"
        return "it was removed from the cluster" if is_removed else NOT_A_MEMBER_YET
    if replica.memoryless:
        whom = ", ".join(replica.waits_for())
        return f"it has no memory yet, and is waiting for {whom or 'the others'}"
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


def _link_of_others(replica: BaseReplicatedValue, first_heard_at: Mapping[PeerID, Position]) -> int:
    """
    Return the number of the log entry that this server must reach to count as caught up.

    Until this server has caught up, it is not safe to stop another server.

    Each peer reports an entry number in the first message that this server process receives from
    it. The result is the highest of those numbers. Once a majority has reported, every entry that
    was decided before this process started has a lower number, because any two majorities overlap.
    """
    links = (link for chain, link in first_heard_at.values() if chain == replica.chain_id)
    return max(links, default=0)


def position(replica: BaseReplicatedValue) -> str:
    """Describe the link that the server has reached."""
    if replica.memoryless:
        return "no state yet"
    if replica.instance == 0:
        return "no link yet"
    return f"link {replica.instance - 1}, {_value(replica)}"


def _value(replica: BaseReplicatedValue) -> str:
    value = replica.snapshot.value
    if value is None or (isinstance(value, str) and not value.startswith(HEAD)):
        return quoted(value)
    return replica.machine.summary(value) or "nothing"


def history(newest: Callable[[int], Sequence[DecidedLink]], count: int) -> str:
    """
    Return the latest log entries as JSON: the number and the content of each.

    The content has the same format as in a trace file. ``newest(n)`` loads the latest n entries.
    At most *count* entries are returned, and fewer if their size would exceed HISTORY_BYTES_MAX.
    """
    asked = min(count, HISTORY_LINKS_AT_FIRST)
    while True:
        links = newest(asked)
        told = [json.dumps({"link": each.number, "holds": plain(each.link)}) for each in links]
        if sum(map(len, told)) > HISTORY_BYTES_MAX or len(links) < asked or asked >= count:
            break
        asked = min(count, 4 * asked)
    while len(told) > 1 and sum(map(len, told)) > HISTORY_BYTES_MAX:
        del told[0]
    return f"[{', '.join(told)}]"


def _lease(
    replica: BaseReplicatedValue, seconds_left: Callable[[Timer], float]
) -> dict[str, object] | None:
    kind = "respected" if replica.lease is None else "held"
    seconds = seconds_left(replica.lease or Timer.FOREIGN_LEASE)
    return {"kind": kind, "seconds_left": round(seconds, 3)} if seconds > 0 else None


def _proposal(proposal_id: ProposalID) -> str | None:
    return None if proposal_id == LOWEST else str(proposal_id)
