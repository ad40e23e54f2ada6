"""The disks of a run that skips the founding, and begins at link 1."""

from collections.abc import Sequence

from composable_paxos import PeerID
from multipaxos.chain.ledger import charter_of
from multipaxos.chain.links import DurableState, Founding, Snapshot
from multipaxos.machines.charter import Rules
from multipaxos.machines.state_machine import StateMachine


def founding_of(
    name: str, uids: Sequence[PeerID], machine: StateMachine, rules: Rules | None
) -> Founding:
    """Return link 0 of the chain *name*, which *uids* have founded in their first lives."""
    founders = tuple((uid, f"birth-of-{uid}") for uid in uids)
    return Founding(chain_id=name, machine_kind=machine.kind, founders=founders, rules=rules)


def state_after(founding: Founding, uid: PeerID, machine: StateMachine) -> DurableState:
    """Return the state of *uid* in its first life, when it has learned only the *founding*."""
    return DurableState(
        birth=f"birth-of-{uid}",
        founders=founding.founders if uid in dict(founding.founders) else (),
        founding=founding,
        instance=1,
        snapshot=Snapshot(value=machine.initial(), charter=charter_of(founding)),
    )
