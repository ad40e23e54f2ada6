"""
A cache of verdicts on steps.

A step is checked against the votes that the state shows for its links. Each such fact has a bit, so
combining the facts of several servers is a bitwise OR. Many states show the same facts, and most
verdicts come from the cache.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeAlias

from composable_paxos import Quorums
from multipaxos.chain.links import Link
from multipaxos.composition import choice_in
from multipaxos.instruments.exploration.chain.bounds import ChainBounds
from multipaxos.instruments.exploration.chain.checker import (
    Fact,
    check_step,
    facts_in,
    facts_on,
    tell,
)
from multipaxos.instruments.exploration.chain.history import History
from multipaxos.instruments.exploration.chain.server import ChainServer
from multipaxos.instruments.exploration.chain.states import Local, Outcome
from multipaxos.instruments.exploration.contents import Numbering
from multipaxos.instruments.exploration.roles.network import single_bits
from multipaxos.instruments.invariants.cluster import ChosenLink, Invariants, ShownDisk
from multipaxos.instruments.invariants.quorums import QuorumsInUse
from multipaxos.instruments.invariants.violation import InvariantViolation

CheckResult: TypeAlias = tuple[InvariantViolation | None, tuple[tuple[int, Link], ...]]
"""A step's violation or None, and the links that became chosen in the step."""


class CachedChecker:
    """
    The verdicts on the steps of *servers*.

    State: the cached verdicts, the known facts, and the bit set of the facts about each link.
    """

    def __init__(self, bounds: ChainBounds, servers: Sequence[ChainServer]) -> None:
        """Begin without a verdict."""
        self.bounds = bounds
        self.servers = servers
        self.quorums = QuorumsInUse(bounds.uids, Quorums.majority(bounds.founders))
        for uid, server in zip(bounds.uids, servers, strict=True):
            self.quorums.choose(uid, choice_in(server.stage.replica_class, bounds.founders))
        self._verdicts: dict[object, CheckResult] = {}
        self._facts = Numbering[Fact]()
        self._about: dict[int, int] = {}
        self._in_mail: list[list[int]] = [[] for _ in servers]
        """For each server, the facts in each message to it."""

    def shown_in(self, state: Sequence[int]) -> list[int]:
        """Return the facts that each server shows in *state*, as bits."""
        shown = []
        for server in self.servers:
            local = server.locals[state[server.index]]
            if local.shown is None:
                local.shown = self._shown_by(server, local)
            shown.append(local.shown)
        return shown

    def bits_about(self, links: Iterable[int]) -> int:
        """Return the bit set of all known facts about *links*."""
        bits = 0
        for link in links:
            bits |= self._about.get(link, 0)
        return bits

    def check(self, n: int, outcome: Outcome, past: History, shown: int) -> CheckResult:
        """Return the verdict on *outcome* at server *n*, given *past* and the facts *shown*."""
        step = outcome.step
        if step.failure is not None:
            return step.failure, ()
        key = (n, step.told, shown, past.chosen, past.calls if step.answers else ())
        verdict = self._verdicts.get(key)
        if verdict is None:
            verdict = self._verdicts[key] = self._hear(past, n, outcome, shown)
        return verdict

    def checkers(self, on_chosen: Callable[[ChosenLink], None]) -> Invariants:
        """Return new checkers that know link 0."""
        checkers = Invariants(
            {uid: ShownDisk() for uid in self.bounds.uids},
            machine=self.bounds.machine,
            sessions_max=self.bounds.settings.sessions_max,
            on_chosen=on_chosen,
            quorums=self.quorums,
        )
        checkers.take_as_chosen(0, self.servers[0].stage.founding)
        return checkers

    def _hear(self, past: History, n: int, outcome: Outcome, shown: int) -> CheckResult:
        newly_chosen: list[ChosenLink] = []
        checkers = self.checkers(newly_chosen.append)
        for link, value in past.chosen:
            checkers.take_as_chosen(link, value)
        try:
            # A step may span several links: a decision is saved with the next vote, and one
            # message may both report a decision and ask for a vote on the next link.
            for link in outcome.links:
                tell(checkers.votes, link, self._facts_of(shown & self.bits_about((link,))))
            newly_chosen.clear()
            check_step(checkers, self.bounds.uids[n], outcome.step, past, self.bounds)
        except InvariantViolation as violation:
            return violation, ()
        return None, tuple((one.link, one.value) for one in newly_chosen)

    # -- facts as bits -----------------------------------------------------------------------------

    def _shown_by(self, server: ChainServer, local: Local) -> int:
        process = server.processes[local.process]
        shown = self._bits_of(facts_on(process.disk, server.stage.membership.uid, process.losses))
        in_mail = self._in_mail[server.index]
        for place in range(len(in_mail), len(server.mail)):
            in_mail.append(self._bits_of(facts_in(server.mail[place], server.sent_after[place])))
        for bit in single_bits(local.inbox):
            shown |= in_mail[bit.bit_length() - 1]
        return shown

    def _bits_of(self, facts: Iterable[Fact]) -> int:
        bits = 0
        for fact in facts:
            bit = 1 << self._facts[fact]
            self._about[fact.link] = self._about.get(fact.link, 0) | bit
            bits |= bit
        return bits

    def _facts_of(self, bits: int) -> list[Fact]:
        return [fact for fact, place in self._facts.items() if bits >> place & 1]
