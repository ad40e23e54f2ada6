"""Checks the invariant FRESH_COPIES: no process may use a copy from before an answered write."""

from collections.abc import Callable
from dataclasses import dataclass, field

from composable_paxos import PeerID
from multipaxos.chain.effects import CopyReport
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.invariants.names import FRESH_COPIES
from multipaxos.instruments.invariants.violation import server_violation


@dataclass
class _Table:
    """What one run of a server has told its processes. They may use it after that run."""

    uid: PeerID
    chain_id: str = ""
    usable_until: float = 0.0
    all_outdated_at: int = -1
    """The newest link that the server had applied when it last outdated all copies."""
    outdated_at: dict[str, int] = field(default_factory=dict)
    """The same for single keys."""


class CopyChecker:
    """Assumes that the processes have the oldest copy of each key that their server allows."""

    def __init__(self, clocks: dict[PeerID, Callable[[], float]]) -> None:
        self._clocks = clocks
        self._tables: dict[BaseReplicatedValue, _Table] = {}
        self._answered: dict[tuple[str, str], int] = {}
        """The link of the newest answered write, by chain and key."""
        self.checked_count = 0
        """How often an answered write was compared with a table that allowed copies."""

    def reported(self, replica: BaseReplicatedValue, report: CopyReport) -> None:
        """Check the *report* that *replica* has just made."""
        link = replica.instance - 1
        table = self._tables.setdefault(replica, _Table(replica.uid))
        table.chain_id = replica.chain_id
        table.usable_until = report.usable_until
        if report.changed_keys is None:
            table.all_outdated_at = link
            table.outdated_at = {}
        else:
            table.outdated_at |= dict.fromkeys(report.changed_keys, link)
        self._check(table)

    def answered(self, key: str, *, chain_id: str, link: int) -> None:
        """Check the answer to a write that has changed *key* in *link*."""
        self._answered[chain_id, key] = max(link, self._answered.get((chain_id, key), link))
        for table in self._tables.values():
            self._check(table)

    def _check(self, table: _Table) -> None:
        if self._clocks[table.uid]() >= table.usable_until:
            return
        for (chain_id, key), link in self._answered.items():
            if chain_id != table.chain_id:
                continue
            self.checked_count += 1
            copied_at = table.outdated_at.get(key, table.all_outdated_at)
            if copied_at < link:
                action = f"lets its processes use a copy from link {copied_at}"
                why = f", but the write to that key in link {link} has been answered"
                raise server_violation(FRESH_COPIES, link, table.uid, action, why)
