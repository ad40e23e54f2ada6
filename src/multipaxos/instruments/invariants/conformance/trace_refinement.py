"""I14 for traces, which show no births, may lack a save, and may have several clocks."""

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
"""How many new links one event may propose: a bid, updates, and one that follows early."""
TIMED_RULES = (
    *("wait-out-lease", "lease-runs", "give-up-first", "wait-for-own-links"),
    *("keep-grant", "own-renewal", "same-term"),
)


class TraceRefinementChecker(ServiceRefinementChecker):
    """Follows a chain for as long as its traces show all that the rules speak of."""

    def __init__(self, applied: AppliedStateChecker, now: Callable[[], float]) -> None:
        """Begin with clocks that keep true time."""
        super().__init__(applied, now, rate_error=0.0)
        self.has_shared_clock = True
        """Whether the traces share a clock."""
        self.unverified_links: set[int] = set()
        """The links on which a step was taken on trust, because a save may be missing."""
        self._unobserved_voters = applied.votes.unobserved_voters
        self._uncertain_link_ranges: list[range] = []
        """The ranges of links on which a save may be missing from the traces."""
        self._incarnations: dict[tuple[PeerID, str], str] = {}
        """For each server and birth, the life that first used that birth."""

    @override
    def run_check(self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """End the check if a gap hides which link was decided."""
        try:
            super().run_check(action, *arguments)
        except InvariantViolation:
            if not self.abandoned_reason:
                raise

    def allow_untraced_save(self, first_link: int) -> None:
        """Allow for a save that was not traced, by a server that was seen at the link *first_link*."""
        last = self.chain[-1]
        newest = max(node.place for node in (last, *last.descendants()))
        self._uncertain_link_ranges.append(
            range(first_link, max(first_link, newest) + UNTRACED_LINKS_MAX + 1)
        )

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if condition or (rule in TIMED_RULES and not self.has_shared_clock):
            return
        is_decision = rule == "accept-quorum"
        number = len(self.chain) if is_decision else self.action[1]
        if self._unobserved_voters(number) or any(
            number in links for links in self._uncertain_link_ranges
        ):
            # Without a quorum in sight, only a link that has no rival is known to be the one.
            candidates = self.chain[-1].children
            if not is_decision or (len(candidates) == 1 and candidates[0].content):
                self.unverified_links.add(number)
                return
            self.abandoned_reason = f"a save may be missing at link {number}"
        super().require(rule, condition)

    @override
    def voting_incarnation(self, number: int, server: rules.Server) -> str:
        incarnation_id = super().voting_incarnation(number, server)
        return incarnation_id and self._incarnations.setdefault(
            (server.uid, incarnation_id), server.life
        )
