"""
The chains of one simulated cluster, each with its own checkers.

Most runs have one chain, but more can arise in three ways:

- A forced recovery after quorum loss, or a restore from backup, starts a successor chain.
- An operator restores a backup as a copy: a clone that runs beside the original chain.
- Servers that have all lost their state may bootstrap a second, unrelated chain, if their
  configurations name only each other.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from composable_paxos import PeerID
from multipaxos.chain.links import Backup, DurableState, Founding, Snapshot
from multipaxos.instruments.invariants.chain_time import ChainTimeChecker
from multipaxos.instruments.invariants.cluster import Invariants
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.step_coverage import StepCoverageChecker
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vote_records import ChosenLink


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchPoint:
    """Where a recovered or restored chain branched off from its *predecessor*."""

    predecessor: "CheckedChain"
    instance: int
    """The first link of the predecessor that the new chain does not have."""
    at: float
    """The simulator's time of the recovery or restore."""


@dataclass(kw_only=True, eq=False)
class CheckedChain:
    """The checkers of one chain. *name* and *initial_members* are empty until its bootstrap."""

    invariants: Invariants
    spec_checker: StepCoverageChecker | None = None
    """Checks each step against the formal specification."""
    time_checker: ChainTimeChecker = field(default_factory=ChainTimeChecker)
    """Checks the replicated clock, which the links advance."""
    name: str = ""
    initial_members: frozenset[PeerID] = frozenset()
    branch: BranchPoint | None = None
    is_copy: bool = False


class ChainRegistry:
    """Keeps track of all chains of a run, and of which chain each server has."""

    def __init__(
        self,
        uids: Iterable[PeerID],
        make_invariants: Callable[..., Invariants],
        on_chosen: Callable[[CheckedChain, ChosenLink], None],
    ) -> None:
        """Begin with one chain that is not bootstrapped yet. *on_chosen* gets each chosen link."""
        self._make_invariants = make_invariants
        self._on_chosen = on_chosen
        self.by_name: dict[str, CheckedChain] = {}
        """All chains that have been bootstrapped, by name."""
        self.current = self._newest = self._new_chain()
        """
        The chain that the cluster uses now.

        Any other chain has been replaced in a recovery or restore, is about to replace this one, or
        was bootstrapped separately by servers that had lost their state.
        """
        self._bootstrapping = dict.fromkeys(uids, self.current)
        """
        The chain that each server would help to bootstrap, by the server's uid.

        While a server has no chain yet, its Paxos votes are reported to this chain's checkers.
        """

    def lookup(self, uid: PeerID, chain_id: str) -> CheckedChain:
        """
        Return the chain named *chain_id*.

        If no chain has that name, return the chain that the server *uid* would help to bootstrap.
        """
        return self.by_name.get(chain_id) or self._bootstrapping[uid]

    def record_bootstrap(self, chain: CheckedChain, founding: Founding) -> None:
        """Record the name and the initial members of *chain* from its link 0, *founding*."""
        chain.name = chain.name or founding.chain_id
        chain.initial_members |= {uid for uid, _ in founding.founders}
        self.by_name.setdefault(founding.chain_id, chain)

    def on_disk(self, uid: PeerID, state: DurableState | None) -> CheckedChain:
        """
        Return the chain that *state* belongs to. *state* is what the server *uid* has on its disk.

        If a recovery or restore created that chain, and it is newer than :attr:`current`, it
        becomes the current chain.
        """
        chain_id = "" if state is None else state.chain_id
        chain = self.lookup(uid, chain_id)
        if chain.branch is not None and chain.name and chain.branch.at > _branch_time(self.current):
            self._check_link_numbers_increase(chain)
            self.current = chain
        return chain

    def expect_bootstrap(self, uids: Iterable[PeerID]) -> None:
        """
        Prepare for the servers *uids* to bootstrap a new chain.

        Their votes on its link 0 are counted separately from the votes in the existing chains.
        """
        if self._newest.name:
            self._newest = self._new_chain()
        self._bootstrapping.update(dict.fromkeys(uids, self._newest))

    def expect_restore(self, backup: Backup, branch: BranchPoint | None) -> None:
        """Prepare for servers to bootstrap a new chain from *backup*. A copy has no *branch*."""
        chain = self._new_chain() if branch is None else self._new_successor(branch)
        self._newest = chain
        chain.is_copy = branch is None
        reference_model = chain.invariants.applied.model
        reference_model.backup = backup.snapshot
        reference_model.backup_at = backup.instance
        self._bootstrapping = dict.fromkeys(self._bootstrapping, chain)

    def expect_recovery(
        self, name: str, first_link: int, snapshot: Snapshot, branch: BranchPoint
    ) -> None:
        """Expect a recovery to start the chain *name* from *snapshot*, at *first_link*."""
        chain = self.by_name[name] = self._new_successor(branch)
        chain.name = name
        before = branch.predecessor.invariants
        chain.invariants.votes.chosen.update(
            {number: link for number, link in before.chosen.items() if number < branch.instance}
        )
        # Take the expected data from the checkers' model of the old chain, not from *snapshot*.
        # That way, the checkers notice if the recovery has damaged the data.
        preserved = before.applied.model.state_before(branch.instance)
        chain.invariants.applied.model.begin_at(
            first_link, replace(snapshot, value=preserved.value, time=preserved.time)
        )

    def is_answer_valid(self, chain: CheckedChain, link: int, at: float) -> bool:
        """
        Return whether an answer that a client got at the time *at* is still valid.

        The answer came from link number *link* of *chain*. It is invalid in three cases:

        - A recovery or a restore has discarded that link.
        - A recovery or a restore had already replaced *chain* at the time of the answer.
        - *chain* is neither the cluster's current chain nor one of its predecessors.
        """
        descendant = self.current
        while descendant is not chain:
            branch = descendant.branch
            if branch is None or link >= branch.instance or at > branch.at:
                return False
            descendant = branch.predecessor
        return True

    def _new_chain(self) -> CheckedChain:
        def on_chosen(chosen: ChosenLink) -> None:
            if isinstance(chosen.value, Founding):
                self.record_bootstrap(chain, chosen.value)
            self._on_chosen(chain, chosen)

        chain = CheckedChain(invariants=self._make_invariants(on_chosen=on_chosen))
        return chain

    def _new_successor(self, branch: BranchPoint) -> CheckedChain:
        chain = self._new_chain()
        chain.branch = branch
        executed = branch.predecessor.invariants.applied.model.applied_requests
        inherited = chain.invariants.applied.model.applied_requests
        for request, execution in executed.items():
            if execution.link < branch.instance:
                inherited[request] = execution
        return chain

    def _check_link_numbers_increase(self, successor: CheckedChain) -> None:
        first_link = successor.invariants.applied.model.first_link
        newest = self.current.invariants.applied.model.length
        if first_link <= newest:
            raise InvariantViolation(
                APPLIED_ONCE,
                first_link,
                f"chain {successor.name} begins here, but chain {self.current.name} has reached "
                f"link {newest}: link numbers must never repeat",
            )


def _branch_time(chain: CheckedChain) -> float:
    return -1.0 if chain.branch is None else chain.branch.at
