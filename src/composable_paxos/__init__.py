"""
Single-decree Paxos as composable roles: everything is in :mod:`composable_paxos.paxos`.

PYTEST_DONT_REWRITE: pytest need not warn if a program has imported this before it starts.
"""

from composable_paxos.paxos import (
    LOWEST,
    Accept,
    Accepted,
    Acceptor,
    AcceptorState,
    Learner,
    Message,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    ProposalID,
    Proposer,
    Quorums,
    Resolution,
    Value,
)

__all__ = [
    "LOWEST",
    "Accept",
    "Accepted",
    "Acceptor",
    "AcceptorState",
    "Learner",
    "Message",
    "Nack",
    "PaxosInstance",
    "PeerID",
    "Prepare",
    "Promise",
    "ProposalID",
    "Proposer",
    "Quorums",
    "Resolution",
    "Value",
]
