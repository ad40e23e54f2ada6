"""Reads a cluster's quorums from its trace: from the header, and per link."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from composable_paxos import Quorums
from multipaxos.trace.events import TraceEvent
from multipaxos.trace.plain import voters_in


def quorums_for_header(quorums: Quorums) -> Mapping[str, object]:
    """Return *quorums* for the header's free-form ``about`` field; empty for simple majorities."""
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

    *has_membership* is true if the traced servers record their members in the chain.
    """

    def __init__(self, events: Sequence[TraceEvent], servers: Sequence[str] = ()) -> None:
        """Scan all *events*. If they have no header, a majority of *servers* is a quorum."""
        # An event of the kind "trace" is a header.
        headers = [event.fields for event in events if event.kind == "trace"]
        # A server's header may list only part of the cluster.
        largest = max(headers, key=lambda header: len(header["servers"]), default=None)
        default = quorums_from_header(largest) if largest else Quorums.majority(servers)
        self._default = default
        has_sizes = any("quorums" in header["about"] for header in headers)
        self._header_promise_size = default.promise_size if has_sizes else 0
        self._header_accept_size = default.accept_size if has_sizes else 0
        by_first_link: dict[int, Quorums] = {}
        for event in events:
            if event.kind == "members":
                # The charter applies as of link "since".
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

    def _quorums(self, voters: Sequence[str], settings: Mapping[str, int]) -> Quorums:
        try:
            majority = Quorums.majority(voters)
            promise_size = self._header_promise_size or settings["promise_size"]
            accept_size = self._header_accept_size or settings["accept_size"]
            return Quorums(
                acceptors=majority.acceptors,
                promise_size=promise_size or majority.promise_size,
                accept_size=accept_size or majority.accept_size,
            )
        except ValueError:
            return self._default


def _unanimous(voters: Iterable[str]) -> Quorums:
    acceptors = frozenset(voters)
    size = len(acceptors)
    return Quorums(acceptors=acceptors, promise_size=size, accept_size=size)


def _implies_unanimous_founding(event: TraceEvent) -> bool:
    """Return whether *event* is from a version in which all servers must vote to bootstrap."""
    # Only those versions send "release", their protocol version.
    message = event.fields.get("message")
    return isinstance(message, Mapping) and bool(message.get("release"))
