"""Judges whether enough voters take part, for ``status``, ``ready`` and Patroni's store."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from multipaxos.machines.charter import Rules, quorums_of


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumHealth:
    """Which of the voters take part."""

    voters: Sequence[str]
    quorum_size: int
    """How many voters it takes to decide."""
    missing: Sequence[str]

    @property
    def failures_tolerated(self) -> int:
        """How many more voters may fail; negative if nothing can be decided."""
        return len(self.voters) - len(self.missing) - self.quorum_size


def judge_quorum(
    voters: Sequence[str], rules: Rules | None, *, missing: Collection[str]
) -> QuorumHealth:
    """Judge the *voters* without the *missing* ones. Without *rules*, a majority decides."""
    quorums = quorums_of(voters, rules or Rules(sessions_max=1))
    return QuorumHealth(
        voters=voters,
        quorum_size=max(quorums.promise_size, quorums.accept_size),
        missing=sorted(uid for uid in voters if uid in missing),
    )
