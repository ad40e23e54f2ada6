"""
Notices changes to the keys of a WATCH, even those that are undone and leave the same fingerprint.

A server knows only the links that it has applied, and more may precede its client's transaction.
So EXEC is first tried with *premises*: the short reads since WATCH must still have their results.
If so, the client might as well have begun just now. If not, the server has by then applied
those links too, and tries again without premises unless a watched key has changed in them.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping

from multipaxos.chain.effects import Applied, Changes
from multipaxos.machines.keyspace.databases import entries_of, split_name
from multipaxos.machines.keyspace.entries import text_at
from multipaxos.machines.pieces import among
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.redis.commands.transactions import WATCHED_KEYS_MAX


class WatchedKeys:
    """
    Follows the keys that were watched most recently; older ones have only their fingerprints.

    State: the last link that has changed each, by stored name; the last link that was skipped.
    """

    def __init__(self) -> None:
        """Follow no links yet."""
        self._changed_in: OrderedDict[str, int] = OrderedDict()
        self._skipped = -1

    def add(self, names: Iterable[str], change_log: ChangeLog) -> None:
        """Follow the keys with these stored *names* in *change_log*."""
        if self._hear not in change_log.followers:
            change_log.followers += (self._hear,)
        for name in names:
            self._changed_in[name] = self._changed_in.pop(name, -1)
        while len(self._changed_in) > WATCHED_KEYS_MAX:
            self._changed_in.popitem(last=False)

    def may_have_changed(self, watched_at: Mapping[str, int]) -> bool:
        """Tell whether any key has changed after its link, or a snapshot may hide that."""
        return any(
            max(self._skipped, self._changed_in.get(name, -1)) > link
            for name, link in watched_at.items()
        )

    def _hear(self, news: Changes | Applied, names: Collection[str] | None) -> None:
        if isinstance(news, Changes):
            self._skipped = news.link
            return
        # FLUSHDB names no keys, but whatever undoes it does.
        for name in among(names or (), self._changed_in):
            if _has_changed(news, name):
                self._changed_in[name] = news.link


def may_have_changed_in(change_log: ChangeLog, watched_at: Mapping[str, int]) -> bool:
    """Search *change_log* for keys that were watched at another server. A gap may hide any."""
    links = change_log.applied_after(min(watched_at.values()))
    return links is None or any(
        applied.link > watched_at[name] and _has_changed(applied, name)
        for applied in links
        for name in applied.keys or applied.machine.keys_of_all(applied.commands) or watched_at
        if name in watched_at
    )


def _has_changed(applied: Applied, name: str) -> bool:
    database, key = split_name(name)
    old, new = (entries_of(one, database).get(key) for one in (applied.before, applied.after))
    return text_at(applied.time, old) != text_at(applied.time, new)
