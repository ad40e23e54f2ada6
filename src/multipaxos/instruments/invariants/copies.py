"""Checks the invariant FRESH_COPIES: no process may use a copy from before an answered write."""

from collections.abc import Callable
from dataclasses import dataclass, field

from composable_paxos import PeerID
from multipaxos.chain.effects import CopyReport
from multipaxos.instruments.invariants.names import FRESH_COPIES
from multipaxos.instruments.invariants.violation import server_violation


@dataclass
class _Table:
    """What a server has told its processes. It outlives the server's own process."""

    read_clock: Callable[[], float]
    chain_id: str = ""
    usable_until: float = 0.0
    all_outdated_at: int = -1
    """The newest link that the server had applied when it last outdated all copies."""
    outdated_at: dict[str, int] = field(default_factory=dict)
    """The same for single keys."""


class CopyChecker:
    """Assumes that the processes have the oldest copy of each key that their server allows."""

    def __init__(self, clocks: dict[PeerID, Callable[[], float]]) -> None:
        self._tables = {uid: _Table(read_clock) for uid, read_clock in clocks.items()}
        self._answered: dict[tuple[str, str], int] = {}
        """The link of the newest answered write, by chain and key."""
        self.checked_count = 0
        """How often an answered write was compared with a table that allowed copies."""

    def reported(self, uid: PeerID, report: CopyReport, *, chain_id: str, link: int) -> None:
        """Check the *report* of the server *uid*, which has applied all links up to *link*."""
        table = self._tables[uid]
        table.chain_id = chain_id
        table.usable_until = report.usable_until
        if report.changed_keys is None:
            table.all_outdated_at = link
            table.outdated_at = {}
        else:
            table.outdated_at |= dict.fromkeys(report.changed_keys, link)
        self._check(uid)

    def answered(self, key: str, *, chain_id: str, link: int) -> None:
        """Check the answer to a write that has changed *key* in *link*."""
        self._answered[chain_id, key] = max(link, self._answered.get((chain_id, key), link))
        for uid in self._tables:
            self._check(uid)

    def _check(self, uid: PeerID) -> None:
        table = self._tables[uid]
        if table.read_clock() >= table.usable_until:
            return
        for (chain_id, key), link in self._answered.items():
            if chain_id != table.chain_id:
                continue
            self.checked_count += 1
            copied_at = table.outdated_at.get(key, table.all_outdated_at)
            if copied_at < link:
                action = f"lets its processes use a copy from link {copied_at}"
                why = f", but the write to that key in link {link} has been answered"
                raise server_violation(FRESH_COPIES, link, uid, action, why)
