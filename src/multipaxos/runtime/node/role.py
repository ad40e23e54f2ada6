"""A server's role, as Redis clients see it: master or replica."""

from collections.abc import Mapping
from dataclasses import dataclass

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.address import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """
    A server's role: it either proposes requests itself or forwards them to a master.

    *master* is the master's client address, or None if no other server is master. *is_followed*
    holds while its lease is respected. *link* is the newest link that the server knows.
    """

    link: int
    master: Address | None = None
    is_followed: bool = False


def role_of(
    replica: BaseReplicatedValue, clients_of: Mapping[str, Address], *, is_followed: bool
) -> Role:
    """
    Return the role of *replica*.

    *clients_of* has each server's client address. *is_followed* means that another server's lease
    is running.
    """
    master = replica.master
    return Role(
        link=replica.instance - 1,
        # The configuration may have changed since the chain named its master.
        master=None if master in (None, replica.uid) else clients_of.get(master),
        is_followed=is_followed,
    )
