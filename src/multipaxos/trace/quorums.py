"""The quorums of a traced cluster: as stated in the header, and for each link."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from composable_paxos import Quorums
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.plain import voters_in


def quorums_for_header(quorums: Quorums) -> Mapping[str, object]:
    """Return the header's *about* entry for *quorums*; it is empty for plain majorities."""
    if type(quorums) is not Quorums or quorums == Quorums.majority(quorums.acceptors):
        return {}
    return {"quorums": [quorums.promise_size, quorums.accept_size]}


def quorums_from_header(header: Mapping[str, Any]) -> Quorums:
    """Return the quorums stated in *header*. Raises ValueError if they are invalid."""
    servers = header["servers"]
    match header["about"].get("quorums"):
        case None:
            return Quorums.majority(servers)
        case [int(promise_size), int(accept_size)]:
            return Quorums(
                acceptors=frozenset(servers), promise_size=promise_size, accept_size=accept_size
            )
        case _:
            raise ValueError("quorums must be two sizes: for promises and for acceptances")


class QuorumsByLink:
    """
    The quorums of each link of a traced chain.

    Earlier links determine who votes on a link, and servers report this in ``members`` events.
    Without those, as in traces of older versions, the servers in the header vote on every link.

    *tells_members* says whether the traced servers record their members in the chain.
    """

    def __init__(self, events: Sequence[TraceEvent], servers: Sequence[str] = ()) -> None:
        """Scan all *events*. If they have no header, a majority of *servers* is a quorum."""
        headers = [event.fields for event in events if event.kind == "trace"]
        # Some servers may know fewer than all.
        largest = max(headers, key=lambda header: len(header["servers"]), default=None)
        default = self._default = (
            quorums_from_header(largest) if largest else Quorums.majority(servers)
        )
        has_sizes = any("quorums" in header["about"] for header in headers)
        self._sizes = (default.promise_size, default.accept_size) if has_sizes else (0, 0)
        by_first_link: dict[int, Quorums] = {}
        for event in events:
            if event.kind == "members":
                charter = event.fields["charter"]
                voters = voters_in(charter)
                if charter["since"] == 0:
                    by_first_link[0] = _unanimous(voters)
                by_first_link[charter["since"] + 1] = self._quorums(voters, charter["rules"])
            elif not by_first_link and _implies_unanimous_founding(event):
                by_first_link[0] = _unanimous(default.acceptors)
                by_first_link[1] = default
        self.has_membership = bool(by_first_link)
        self._first_links = sorted(by_first_link)
        self._quorums_in_order = [by_first_link[link] for link in self._first_links]

    def for_link(self, link: int) -> Quorums:
        """Return the quorums of *link*, as far as the trace shows its voters."""
        index = bisect_right(self._first_links, link)
        return self._quorums_in_order[index - 1] if index else self._default

    def _quorums(self, voters: Sequence[str], rules: Mapping[str, int]) -> Quorums:
        try:
            majority = Quorums.majority(voters)
            return Quorums(
                acceptors=majority.acceptors,
                promise_size=self._sizes[0] or rules["promise_size"] or majority.promise_size,
                accept_size=self._sizes[1] or rules["accept_size"] or majority.accept_size,
            )
        except ValueError:
            return self._default


def _unanimous(voters: Iterable[str]) -> Quorums:
    acceptors = frozenset(voters)
    size = len(acceptors)
    return Quorums(acceptors=acceptors, promise_size=size, accept_size=size)


def _implies_unanimous_founding(event: TraceEvent) -> bool:
    """Return whether *event* is from a version that needs all servers' votes to found a chain."""
    message = event.fields.get("message")
    return isinstance(message, Mapping) and bool(message.get("release"))
