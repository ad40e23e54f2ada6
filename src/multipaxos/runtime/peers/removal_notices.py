"""
Signed notices that inform a server that it was removed, or that its chain was replaced.

Ordinary messages may be unable to tell a server that it was removed from the cluster. The cluster
may have changed its encryption key since, or given the server's name to a new server at another
address. In both cases the removed server's messages are refused, and get no ordinary answer.

The removed server can still read a removal notice, because notices are not encrypted. A notice
carries one HMAC for each current or retired key, so the receiver can check it with whichever key it
has. A retired key gives no access to the cluster: it is kept only to sign the notices that stop
servers that still use it.

A server acts only on facts that stay true forever, so a replayed notice does no harm.
"""

import hmac
from collections.abc import Iterable

import msgspec

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.successor_chains import SuccessorChain, predecessor_of
from multipaxos.configuration.cluster_key import ClusterKeys

REMOVAL_NOTICE_PREFIX = b"MPXB"
"""The prefix of a notice. No JSON text and no encrypted message starts with these bytes."""
SIGNATURE_DIGITS = 32


class RemovalNotice(msgspec.Struct, frozen=True, kw_only=True):
    """
    A member's report of its position and the voters, from which a server can infer its removal.

    *cluster* is the cluster's name, *chain* is the id of its chain, and *link* is the number of the
    link that the member is working on.
    """

    cluster: str
    chain: str
    succeeds: str
    """The id of the chain that this chain replaced, from a backup or by force after quorum loss."""
    link: int
    births: tuple[str, ...]
    """The births of the members that may vote on link number ``link``."""
    lacks_majority: bool = False
    """
    Whether the sender cannot reach a majority.

    Only ``multipaxos restore`` reads this, to find out whether the old cluster still decides.
    """

    def apply_to(self, replica: BaseReplicatedValue, sender: str) -> None:
        """
        Notify *replica* if this notice shows that it was removed, or that its chain was replaced.

        *sender* is the notice's source address.
        """
        if self.cluster != replica.membership.cluster:
            return
        if self.succeeds:
            successor = SuccessorChain(self.chain, self.succeeds, self.link)
            replica.hear_of_successor(successor, told_by=sender)
        current_link = replica.instance
        is_ahead = self.chain == replica.chain_id and self.link > current_link
        if is_ahead and replica.birth not in self.births:
            replica.learn_of_removal(self.link)


def build_notice(replica: BaseReplicatedValue, *, lacks_majority: bool) -> RemovalNotice | None:
    """
    Build a removal notice from the state that *replica* has saved.

    Return None if this server is not a member of the cluster.
    """
    state = replica.saved
    if state is None:
        return None
    first_link = state.founding
    membership = state.snapshot.charter
    if not (first_link and membership and membership.has_voter(replica.uid, state.birth)):
        return None
    return RemovalNotice(
        cluster=replica.membership.cluster,
        chain=state.chain_id,
        succeeds=predecessor_of(first_link),
        link=state.instance,
        births=tuple(member.birth for member in membership.members if member.birth),
        lacks_majority=lacks_majority,
    )


def sign_notice(notice: RemovalNotice, secrets: Iterable[bytes]) -> bytes:
    """Return the message that carries *notice*, with an HMAC for each of the *secrets*."""
    payload = msgspec.json.encode(notice)
    signatures = b" ".join(_signature(payload, secret) for secret in secrets)
    return REMOVAL_NOTICE_PREFIX + signatures + b"\n" + payload


def verify_notice(message: bytes, keys: ClusterKeys) -> RemovalNotice | None:
    """
    Return the removal notice in *message*; None if it is damaged, or signed by none of the *keys*.

    No signature is needed if *keys* includes None, which means that unencrypted messages are
    accepted.
    """
    signatures, _, payload = message.removeprefix(REMOVAL_NOTICE_PREFIX).partition(b"\n")
    expected = [_signature(payload, key.removal_notice_secret) for key in keys if key is not None]
    is_authentic = any(
        hmac.compare_digest(signature, valid)
        for signature in signatures.split()
        for valid in expected
    )
    if not is_authentic and None not in keys:
        return None
    try:
        return msgspec.json.decode(payload, type=RemovalNotice)
    except (ValueError, RecursionError, msgspec.DecodeError):
        return None


def _signature(payload: bytes, secret: bytes) -> bytes:
    return hmac.new(secret, payload, "sha256").hexdigest()[:SIGNATURE_DIGITS].encode()
