"""Helpers for storage tests: they build links, and the saves of the resulting states."""

from dataclasses import replace

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import (
    DecidedLink,
    DurableState,
    Link,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import StateMachine

MACHINE = Dictionary()
# The number of client sessions that are kept to deduplicate retries.
SESSIONS_MAX = 3


def initial_state(machine: StateMachine = MACHINE) -> DurableState:
    """Return the state before link 0."""
    return DurableState(birth="b", snapshot=Snapshot(value=machine.initial()))


def save_after(state: DurableState, *links: Link, machine: StateMachine = MACHINE) -> Save:
    """Apply *links* to *state*, and return the resulting save."""
    decided = []
    for link in links:
        decided.append(DecidedLink(number=state.instance, link=link))
        effect = apply_link(
            state.snapshot, state.instance, link, machine=machine, sessions_max=SESSIONS_MAX
        )
        state = replace(
            state,
            instance=state.instance + 1,
            acceptor=AcceptorState(),
            snapshot=effect.snapshot,
        )
    return Save(state=state, decided=tuple(decided))


def with_accepted(save: Save, link: Link, *, number: int = 1) -> Save:
    """Return a copy of *save* whose acceptor has accepted *link* in the current instance."""
    accepted = ProposalID(number, "A")
    acceptor = AcceptorState(promised_id=accepted, accepted_id=accepted, accepted_value=link)
    return replace(save, state=replace(save.state, acceptor=acceptor))


def command_link(*arguments: str, client: str = "c", sequence: int = 1) -> Updates:
    """Return a link with one command."""
    request_id = RequestID(client, sequence)
    # `since` is the earliest link that could contain the request.
    return Updates(updates=(Update(request_id=request_id, command=arguments, since=0),))


def link_with_set(key: str, value: str, *, client: str = "c", sequence: int = 1) -> Updates:
    return command_link("SET", key, value, client=client, sequence=sequence)


INITIAL_CONFIG_LINK = command_link(
    "MULTIPAXOS", "BEGIN", "sessions_max=3", "machine_version=3", "A:b", client="up"
)
"""Sets the initial settings and member (name:incarnation id). Version 3 has FLUSHDB."""
