"""
Checks that traced servers take only steps that the specification (``spec/rules.py``) allows.

Unlike a simulation, traces show no incarnation ids, may lack the record of a save to disk, and may
use several clocks. The base class keeps proposed links in a tree; ``chain`` is the decided path.
"""

from collections.abc import Callable
from typing import TypeVarTuple

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.instruments.invariants.applied_state import AppliedStateChecker
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import InvariantViolation

Ts = TypeVarTuple("Ts")

UNTRACED_LINKS_MAX = 3
"""New links that one event may propose: an election, client requests, and a pipelined link."""
TIMED_RULES = (
    "wait-out-lease",
    "lease-runs",
    "give-up-first",
    "wait-for-own-links",
    "keep-grant",
    "own-renewal",
    "same-term",
    "honest-vouch",
    "vouch-after-call",
    "keep-term",
)
"""The specification's rules about leases and reads, which need a shared clock."""


class TraceRefinementChecker(ServiceRefinementChecker):
    """Checks a chain for as long as its traces show all that the rules depend on."""

    def __init__(self, applied: AppliedStateChecker, now: Callable[[], float]) -> None:
        super().__init__(applied, now, rate_error=0.0)  # No clock drift is allowed for.
        self.has_shared_clock = True
        self.unverified_links: set[int] = set()
        """The links on which a step was assumed valid, because a save may be missing."""
        self._unobserved_voters = applied.votes.unobserved_voters
        self._uncertain_link_ranges: list[range] = []
        """The ranges of links on which a save may be missing from the traces."""
        self._incarnations: dict[tuple[PeerID, str], str] = {}
        """Maps a server and incarnation id to the specification's name for it (``life``)."""

    @override
    def run_check(self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """End the check if a gap hides which link was decided."""
        try:
            super().run_check(action, *arguments)
        except InvariantViolation:
            if not self.abandoned_reason:
                raise

    def allow_untraced_save(self, first_link: int) -> None:
        """Allow for an untraced save by a server that was last seen at *first_link*."""
        last = self.chain[-1]
        # A node's "place" is its link number.
        newest_link = max(node.place for node in (last, *last.descendants()))
        last_link = max(first_link, newest_link) + UNTRACED_LINKS_MAX
        self._uncertain_link_ranges.append(range(first_link, last_link + 1))

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if condition or (rule in TIMED_RULES and not self.has_shared_clock):
            return
        is_decision = rule == "accept-quorum"  # A quorum must have accepted a decided link.
        if is_decision:
            number = len(self.chain)
        else:
            _, number, _, _ = self.action  # The link number of the step being checked.
        is_uncertain = any(number in links for links in self._uncertain_link_ranges)
        if self._unobserved_voters(number) or is_uncertain:
            # Without an observed quorum, the decision is known only if one value was proposed.
            candidates = self.chain[-1].children
            if not is_decision or (len(candidates) == 1 and candidates[0].content):
                self.unverified_links.add(number)
                return
            self.abandoned_reason = f"a save may be missing at link {number}"
        super().require(rule, condition)

    @override
    def is_after_call(self, vouch: rules.Vouch, called_at: float) -> bool:
        return not self.has_shared_clock or super().is_after_call(vouch, called_at)

    @override
    def voting_incarnation(self, number: int, server: rules.Server) -> str:
        incarnation_id = super().voting_incarnation(number, server)
        if not incarnation_id:
            return ""
        return self._incarnations.setdefault((server.uid, incarnation_id), server.life)
