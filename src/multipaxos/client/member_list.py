"""The chain's members and rules, as one server reports them."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from multipaxos.client.errors import CommandError, ProtocolError
from multipaxos.client.servers import Endpoint, Identity
from multipaxos.configuration.address import address_or_none

NO_MEMBERS = (
    "this chain does not know its members yet: wait until the servers have their state, or start "
    "all of them with this version"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """
    A member of the cluster, or a server that is expected to become one.

    *votes* is false while it is only expected; *replaces* names the member whose vote it will take.
    *peer* and *client* are its addresses, as ``host:port``. *link* is the link in progress there,
    and *silent_seconds* the time since it last answered; None if the reporting server does not
    know.
    """

    uid: str
    votes: bool
    replaces: str | None
    peer: str | None
    client: str | None
    link: int | None
    silent_seconds: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberList:
    """
    What server *uid* of *cluster* knows about the members and rules, last changed by link *since*.

    *chain* is the chain's name; *succeeds* names its predecessor, if one lost its majority for
    good. *link* is the newest link that the server knows. Members and rules are empty in a chain
    of an older version.
    """

    uid: str
    cluster: str
    chain: str
    succeeds: str
    link: int
    since: int
    members: tuple[Member, ...]
    rules: Mapping[str, int]

    def endpoints(self) -> dict[Endpoint, Identity]:
        """Return the client endpoints of the members that vote."""
        found = {}
        for member in self.members:
            if member.votes and (address := address_or_none(member.client or "")):
                found[address.endpoint] = Identity(self.cluster, member.uid)
        return found


def with_members(member_list: MemberList) -> MemberList:
    """Return *member_list*; CommandError if the chain does not know its members and rules yet."""
    if not member_list.members:
        raise CommandError(NO_MEMBERS)
    return member_list


def read_member_list(reply: Any) -> MemberList:
    """Return the member list in the *reply* to ``MULTIPAXOS MEMBERS``, or raise ProtocolError."""
    try:
        told = json.loads(reply)
        return MemberList(
            uid=told["uid"],
            cluster=told["cluster"],
            chain=told["chain"],
            succeeds=told["succeeds"],
            link=told["link"],
            since=told["charter_since"] or 0,
            members=tuple(Member(**member) for member in told["members"] or ()),
            rules={**(told["rules"] or {}), **told.get("later_rules", {})},
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"the server answered {reply!r} to MULTIPAXOS MEMBERS") from error
