"""Follows each value that a server queues: it is written once, or the server says why not."""

from collections import defaultdict
from typing import Any

from composable_paxos import PeerID
from multipaxos.instruments.example.steps import ExampleSteps, require


class OwedRequests:
    """Watches what ``link_for`` makes of each value, since a copy may build links as it likes."""

    def __init__(self, steps: ExampleSteps) -> None:
        self.owed: dict[PeerID, set[str]] = defaultdict(set)
        """The values that each server has queued since its start, and not named on its console."""
        self.written: dict[str, int] = {}
        """The link in which each value is written."""
        self._chain = steps.chain
        self._links_seen = 1
        self._made: dict[int, dict[str, Any]] = defaultdict(dict)
        self._values: set[str] = set()
        self.passed_on: set[str] = set()
        """The values passed on in a message of the copy's own, which may be lost or repeated."""

    def watch(self, server: Any) -> None:
        """Record the links that *server* makes from now on."""
        link_for = server.link_for

        def recorded(value: Any, *more: Any, **options: Any) -> Any:
            link = link_for(value, *more, **options)
            self._made[server.state.instance][str(value)] = link
            return link

        server.link_for = recorded

    def note_queued(self, uid: PeerID, value: str) -> None:
        """Follow *value* from now on."""
        self._values.add(value)
        self.owed[uid].add(value)

    def note_printed(self, uid: PeerID, line: str) -> None:
        """Take *line* as an answer for each value that it names."""
        for value in sorted(value for value in self.owed[uid] if value in line):
            if "missed link" in line:
                proposed = self._chain[0].descendants()
                is_true = any(value in self._values_in(v.place, v.content) for v in proposed)
                require("nothing-vanishes", is_true, f"{uid} gives up {value!r}, but never sent it")
            self.owed[uid].remove(value)

    def note_decisions(self) -> None:
        """Check the links that were decided since the last call."""
        for v in self._chain[self._links_seen :]:
            values = self._values_in(v.place, v.content)
            for value in values:
                first = self.written.setdefault(value, v.place)
                # If several values lead to one link, it need not hold all of them.
                is_excused = len(values) > 1 or value in self.passed_on
                again = f"{value!r} is written in link {first}, and again in link {v.place}"
                require("written-once", first == v.place or is_excused, again)
        self._links_seen = len(self._chain)

    def _values_in(self, number: int, link: Any) -> set[str]:
        made_from = [text for text, made in self._made[number].items() if made == link]
        if made_from:
            return {value for value in self._values if any(value in text for text in made_from)}
        before = str(getattr(self._chain[number - 1].content, "value", ""))
        return {value for value in self._values if value in str(link.value) and value not in before}
