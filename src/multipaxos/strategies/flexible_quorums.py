"""A strategy that bootstraps a chain with Flexible Paxos quorums."""

from dataclasses import replace

from typing_extensions import override

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.charter import Rules

COPIES_MIN = 2
"""How many servers have each decided link on disk: one disk may be lost."""


class FlexibleQuorums(BaseReplicatedValue):
    """
    Founds chains in which two acceptances decide a link, and all servers but one must promise.

    Every promise quorum must intersect every accept quorum; two accept quorums need not intersect.
    So links cost less, and a new proposer waits for more servers. (Howard, Malkhi and Spiegelman,
    "Flexible Paxos", 2016) The sizes are replicated settings (``Rules``): the first link sets them
    for all servers, with or without this strategy, and ``multipaxos rules`` changes them. Clusters
    of up to three servers use majorities.
    """

    strategy = Strategy("flexible-quorums", is_usual=False)  # Off by default.

    @override
    def first_rules(self) -> Rules:
        servers = len(self.voters)
        if servers <= COPIES_MIN + 1:
            return super().first_rules()
        promise_size = servers + 1 - COPIES_MIN
        return replace(super().first_rules(), promise_size=promise_size, accept_size=COPIES_MIN)
