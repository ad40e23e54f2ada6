"""Checks that the teaching example's servers write each queued value once, or print why not."""

from collections import defaultdict
from typing import Any

from composable_paxos import PeerID
from multipaxos.instruments.example.refinement import ExampleRefinementChecker, require


class RequestTracker:
    """
    Tracks client values through a user's modified copy of the example.

    The copy may encode values in any way, so this wraps ``link_for``, the server method that builds
    a link from a value. The checker keeps all proposed links in a tree, and its ``chain`` lists the
    decided nodes. A node has a link's number (``place``) and its ``content``.
    """

    def __init__(self, checker: ExampleRefinementChecker) -> None:
        self.unanswered: dict[PeerID, set[str]] = defaultdict(set)
        """The values that each server has queued since its start, and not yet printed."""
        self.written: dict[str, int] = {}
        """The link in which each value is written."""
        self._chain = checker.chain
        self._links_seen = 1
        self._built_links: dict[int, dict[str, Any]] = defaultdict(dict)
        self._values: set[str] = set()
        self.forwarded: set[str] = set()
        """The values forwarded in user-defined messages, which may be lost or duplicated."""

    def watch(self, server: Any) -> None:
        """Record the links that *server* makes from now on."""
        link_for = server.link_for

        def recording_link_for(value: Any, *more: Any, **options: Any) -> Any:
            link = link_for(value, *more, **options)
            self._built_links[server.state.instance][str(value)] = link
            return link

        server.link_for = recording_link_for

    def note_queued(self, uid: PeerID, value: str) -> None:
        """Start tracking *value*, which the server *uid* has queued."""
        self._values.add(value)
        self.unanswered[uid].add(value)

    def note_printed(self, uid: PeerID, line: str) -> None:
        """Treat the printed *line* as the answer for each value that it mentions."""
        for value in sorted(value for value in self.unanswered[uid] if value in line):
            if "missed link" in line:  # The server cannot tell whether the value was written.
                proposed = self._chain[0].descendants()
                was_proposed = any(
                    value in self._values_in_link(node.place, node.content) for node in proposed
                )
                require(
                    "nothing-vanishes", was_proposed, f"{uid} gives up {value!r}, but never sent it"
                )
            self.unanswered[uid].remove(value)

    def note_decisions(self) -> None:
        """Check the links that were decided since the last call."""
        for node in self._chain[self._links_seen :]:
            number = node.place
            values = self._values_in_link(number, node.content)
            for value in values:
                first = self.written.setdefault(value, number)
                # If several values lead to one link, it need not hold all of them.
                may_repeat = len(values) > 1 or value in self.forwarded
                explanation = f"{value!r} is written in link {first}, and again in link {number}"
                require("written-once", first == number or may_repeat, explanation)
        self._links_seen = len(self._chain)

    def _values_in_link(self, number: int, link: Any) -> set[str]:
        source_values = [
            text for text, built_link in self._built_links[number].items() if built_link == link
        ]
        if source_values:
            return {value for value in self._values if any(value in text for text in source_values)}
        before = str(getattr(self._chain[number - 1].content, "value", ""))
        return {value for value in self._values if value in str(link.value) and value not in before}
