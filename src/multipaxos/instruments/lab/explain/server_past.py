"""The state of one server, as far as the trace has shown it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from multipaxos.instruments.lab.explain.ballots import rank
from multipaxos.trace.text import NOTHING

LINKS_KEPT = 4
"""The number of recent links for which a server's votes and counts are kept."""


@dataclass(slots=True)
class Vote:
    """What an acceptor has *promised* and *accepted* in one link; None if unknown."""

    promised: str | None
    accepted: str | None
    value: Any = None


@dataclass(slots=True)
class ServerPast:
    """
    One server: its current *link* (None if unknown), votes, disk and clients.

    *disk* holds the fields of its latest save, or None. *counted* holds the acceptors whose
    acceptances it received, by link and proposal. Within the current link, *highest* is the highest
    number it has seen, *round* its own round, and *lost* the rounds it gave up. *requests* are its
    open client requests, and *master* the latest master it learned of. It trusts *lease* and
    respects *foreign*. *members* are the voters it knows of, or None before it knows a chain.
    """

    uid: str
    is_seen_whole: bool
    link: int | None = None
    first_link: int | None = None
    votes: dict[int, Vote] = field(default_factory=dict)
    disk: Mapping[str, Any] | None = None
    votes_from: int = 0
    counted: dict[tuple[int, str], dict[str, None]] = field(default_factory=dict)
    highest: str = NOTHING
    round: str | None = None
    lost: int = 0
    requests: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    master: str | None = None
    lease: Mapping[str, Any] | None = None
    foreign: Mapping[str, Any] | None = None
    members: tuple[str, ...] | None = None

    def vote(self, link: int) -> Vote:
        """Return this server's vote on *link*."""
        vote = self.votes.get(link)
        if vote is None:
            is_new = self.is_seen_whole or (self.first_link is not None and link > self.first_link)
            none = NOTHING if is_new else None
            vote = self.votes[link] = Vote(none, none)
        return vote

    def count(self, link: int, proposal_id: str) -> dict[str, None]:
        """Return the acceptors whose acceptances of *proposal_id* reached this server."""
        return self.counted.setdefault((link, proposal_id), {})

    def meet(self, link: int, proposal_id: str) -> None:
        """Record that this server has seen *proposal_id* in *link*."""
        if link == self.link and rank(proposal_id) > rank(self.highest):
            self.highest = proposal_id

    def enter(self, link: int) -> None:
        """Advance to *link*; never move back."""
        if self.link is not None and link <= self.link:
            return
        if self.first_link is None:
            self.first_link = link
        self.link = link
        self.highest, self.round, self.lost = NOTHING, None, 0
        self.votes = {n: vote for n, vote in self.votes.items() if n > link - LINKS_KEPT}
        self.counted = {key: uids for key, uids in self.counted.items() if key[0] > link - 2}

    def stop(self) -> None:
        """Discard the state in memory, and keep the disk."""
        self.votes, self.counted, self.requests = {}, {}, {}
        self.round, self.lost, self.highest = None, 0, NOTHING
        self.lease = self.foreign = self.members = None

    def start(self, *, memory: bool) -> None:
        """Restart from the disk, or without *memory*."""
        self.stop()
        if not memory:
            self.disk, self.link, self.votes_from = None, None, 0
        elif self.disk is not None:
            link = self.link = self.disk["instance"]
            self.first_link = link if self.first_link is None else self.first_link
            self.votes[link] = Vote(
                self.disk["promised"], self.disk["accepted"], self.disk["value"]
            )
            self.highest = self.disk["promised"]
