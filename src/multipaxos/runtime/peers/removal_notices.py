"""
Bulletins: signed notices that tell a server that it was removed, or that its chain was replaced.

Ordinary messages may be unable to tell a server that it was removed from the cluster. The cluster
may have changed its encryption key since, or given the server's name to a new server at another
address. In both cases the removed server's messages are refused, and get no ordinary answer.

The removed server can still read a bulletin, because bulletins are not encrypted. A bulletin
carries one HMAC for each current or retired key, so the receiver can check it with whichever key it
has. A retired key gives no access to the cluster: it is kept only to sign the bulletins that stop
servers that still use it.

A server acts only on those facts of a bulletin that stay true, so replaying one does no harm.
"""

import hmac
from collections.abc import Iterable

import msgspec

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.successor_chains import SuccessorChain, predecessor_of
from multipaxos.configuration.cluster_key import ClusterKeys

NOTICE_PREFIX = b"MPXB"
"""The prefix of a bulletin. No JSON text and no encrypted message starts with these bytes."""
SIGNATURE_DIGITS = 32


class RemovalNotice(msgspec.Struct, frozen=True, kw_only=True):
    """
    A notice in which a member of a cluster tells any other server how far the cluster has come.

    *cluster* is the cluster's name, *chain* is the id of its replicated log, and *link* is the
    number of the log entry that the member is working on.
    """

    cluster: str
    chain: str
    succeeds: str
    """If this log began with a recovery or a restore, the id of the log that it has replaced."""
    link: int
    births: tuple[str, ...]
    """
    The random ids of the members that may vote on the current log entry, whose number is ``link``.

    A server gets a new id if it loses its disk.
    """
    lacks_majority: bool = False
    """
    Whether the sender has found that no majority answers it. Release 0.7.0 does not say.

    Only ``multipaxos restore`` reads this, to find out whether the old cluster still decides.
    """

    def apply_to(self, replica: BaseReplicatedValue, sender: str) -> None:
        """
        Pass this bulletin's news on to *replica*. *sender* is the address that it came from.

        The news may be that this server was removed from the cluster, or that its log was replaced.
        """
        if self.cluster != replica.membership.cluster:
            return
        if self.succeeds:
            replica.hear_of_successor(
                SuccessorChain(self.chain, self.succeeds, self.link), told_by=sender
            )
        is_ahead = self.chain == replica.chain_id and self.link > replica.instance
        if is_ahead and replica.birth not in self.births:
            replica.learn_of_removal(self.link)


def build_notice(replica: BaseReplicatedValue, *, lacks_majority: bool) -> RemovalNotice | None:
    """
    Build a bulletin from the state that *replica* has saved.

    Return None if this server is not a member of the cluster.
    """
    state = replica.saved
    charter = state and state.snapshot.charter
    if not (state and state.founding and charter and charter.has_voter(replica.uid, state.birth)):
        return None
    return RemovalNotice(
        cluster=replica.membership.cluster,
        chain=state.chain_id,
        succeeds=predecessor_of(state.founding),
        link=state.instance,
        births=tuple(member.birth for member in charter.members if member.birth),
        lacks_majority=lacks_majority,
    )


def sign_notice(notice: RemovalNotice, secrets: Iterable[bytes]) -> bytes:
    """Return the message that carries *notice*, with an HMAC for each of the *secrets*."""
    payload = msgspec.json.encode(notice)
    return (
        NOTICE_PREFIX
        + b" ".join(_signature(payload, secret) for secret in secrets)
        + b"\n"
        + payload
    )


def verify_notice(message: bytes, keys: ClusterKeys) -> RemovalNotice | None:
    """
    Return the bulletin in *message*; None if it is damaged, or signed by none of the *keys*.

    No signature is needed if *keys* includes None, which means that unencrypted messages are
    accepted.
    """
    signatures, _, payload = message.removeprefix(NOTICE_PREFIX).partition(b"\n")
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
