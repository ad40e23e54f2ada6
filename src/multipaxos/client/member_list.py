"""The cluster's members and rules, as one server reports them."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from multipaxos.client.errors import CommandError, ProtocolError
from multipaxos.client.servers import Endpoint, Identity
from multipaxos.configuration.address import address_or_none

NO_MEMBERS_MESSAGE = (
    "this chain does not know its members yet: wait until the servers have their state, or start "
    "all of them with this version"
)


class NoMembersError(CommandError):
    """The server that was asked does not know the cluster's members yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member of the cluster, or a server that was added and is expected to become one."""

    uid: str
    votes: bool
    """False while the server is only *expected*: it was added, but has not caught up yet."""
    replaces: str | None
    """The member whose vote this server will take over, if any."""
    peer: str | None
    """The address for other servers, as ``host:port``."""
    client: str | None
    """The address for clients, as ``host:port``."""
    link: int | None
    """The number of the log entry that this member is working on; None if that is not known."""
    silent_seconds: float | None
    """The time since this member last answered; None if the reporting server does not know."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberList:
    """
    One server's view of the cluster's members and rules.

    *uid* identifies that server, and *cluster* is the name of its cluster. If an older release
    created the cluster, *members* and *rules* are empty until all servers have been upgraded.
    """

    uid: str
    cluster: str
    chain: str
    """The name of the server's replicated log; empty if the server has no state yet."""
    succeeds: str
    """If a recovery or a restore began the current log, the previous log's name; else empty."""
    link: int
    """The number of the newest log entry that the server knows of."""
    since: int
    """The number of the log entry that last changed the members or the rules."""
    members: tuple[Member, ...]
    rules: Mapping[str, int]
    master: str | None = None
    """The uid of the master; None if there is none, or if the server is too old to say."""

    def endpoints(self) -> dict[Endpoint, Identity]:
        """Return the client endpoints of the members that vote."""
        identities = {}
        for member in self.members:
            if not member.votes:
                continue
            if address := address_or_none(member.client or ""):
                identities[address.endpoint] = Identity(self.cluster, member.uid)
        return identities


def require_members(member_list: MemberList) -> MemberList:
    """
    Return *member_list*, or raise CommandError if it has no members.

    It has no members if an older release created the cluster and the upgrade is not complete.
    """
    if not member_list.members:
        raise NoMembersError(NO_MEMBERS_MESSAGE)
    return member_list


def parse_member_list(reply: Any) -> MemberList:
    """Return the member list in the *reply* to ``MULTIPAXOS MEMBERS``, or raise ProtocolError."""
    try:
        fields = json.loads(reply)
        # In the reply, "charter" means the members and the rules. "later_rules" has further rules,
        # listed separately as release 0.14.0 expects them.
        return MemberList(
            uid=fields["uid"],
            cluster=fields["cluster"],
            chain=fields["chain"],
            succeeds=fields["succeeds"],
            link=fields["link"],
            since=fields["charter_since"] or 0,
            members=tuple(Member(**member) for member in fields["members"] or ()),
            rules={**(fields["rules"] or {}), **fields.get("later_rules", {})},
            master=fields.get("master"),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"the server answered {reply!r} to MULTIPAXOS MEMBERS") from error
