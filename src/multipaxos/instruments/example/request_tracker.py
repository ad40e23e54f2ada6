"""Follows each value that a server queues: it is written once, or the server says why not."""

from collections import defaultdict
from typing import Any

from composable_paxos import PeerID
from multipaxos.instruments.example.refinement import ExampleRefinementChecker, require


class RequestTracker:
    """Watches what ``link_for`` makes of each value, since a copy may build links as it likes."""

    def __init__(self, checker: ExampleRefinementChecker) -> None:
        self.unanswered: dict[PeerID, set[str]] = defaultdict(set)
        """The values that each server has queued since its start, and not named on its console."""
        self.written: dict[str, int] = {}
        """The link in which each value is written."""
        self._chain = checker.chain
        self._links_seen = 1
        self._built_links: dict[int, dict[str, Any]] = defaultdict(dict)
        self._values: set[str] = set()
        self.forwarded: set[str] = set()
        """The values passed on in a message of the copy's own, which may be lost or repeated."""

    def watch(self, server: Any) -> None:
        """Record the links that *server* makes from now on."""
        link_for = server.link_for

        def recording_link_for(value: Any, *more: Any, **options: Any) -> Any:
            link = link_for(value, *more, **options)
            self._built_links[server.state.instance][str(value)] = link
            return link

        server.link_for = recording_link_for

    def note_queued(self, uid: PeerID, value: str) -> None:
        """Follow *value* from now on."""
        self._values.add(value)
        self.unanswered[uid].add(value)

    def note_printed(self, uid: PeerID, line: str) -> None:
        """Take *line* as an answer for each value that it names."""
        for value in sorted(value for value in self.unanswered[uid] if value in line):
            if "missed link" in line:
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
            values = self._values_in_link(node.place, node.content)
            for value in values:
                first = self.written.setdefault(value, node.place)
                # If several values lead to one link, it need not hold all of them.
                may_repeat = len(values) > 1 or value in self.forwarded
                explanation = (
                    f"{value!r} is written in link {first}, and again in link {node.place}"
                )
                require("written-once", first == node.place or may_repeat, explanation)
        self._links_seen = len(self._chain)

    def _values_in_link(self, number: int, link: Any) -> set[str]:
        source_values = [
            text for text, built_link in self._built_links[number].items() if built_link == link
        ]
        if source_values:
            return {value for value in self._values if any(value in text for text in source_values)}
        before = str(getattr(self._chain[number - 1].content, "value", ""))
        return {value for value in self._values if value in str(link.value) and value not in before}
