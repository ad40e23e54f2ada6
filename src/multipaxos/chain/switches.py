"""
A proposer tries the conversion of a user's state machine before it proposes a switch of versions.

An exception there would stop every server at that link. The link holds the verdict, because the
user will mend the conversion, and a replay must then still refuse the switch.
"""

from collections.abc import Sequence
from dataclasses import replace

from immutables import Map

from multipaxos.chain.links import Snapshot, Update, keep_charter
from multipaxos.machines.charter import amend, unconverted_command, version_of_machine
from multipaxos.machines.state_machine import State, StateMachine


def with_tried_switch(
    updates: Sequence[Update], before: Snapshot, newest: StateMachine
) -> Sequence[Update]:
    """
    Return what to propose of *updates*, one of which changes the charter, on the state *before*.

    That change gets a link of its own, so that a conversion meets exactly this state.
    """
    place = next(at for at, update in enumerate(updates) if not keep_charter([update]))
    if place:
        return updates[:place]
    charter, _ = amend(before.charter, 0, updates[0].command)
    old, new = version_of_machine(before.charter), version_of_machine(charter)
    if old < new <= newest.version:
        try:
            _try_conversion(newest.of_version(new), old, before.value)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever it may raise
            return [replace(updates[0], command=unconverted_command(f"{error!a:.200}"))]
    return updates[:1]


def _try_conversion(machine: StateMachine, old: int, state: State) -> None:
    converted = machine.upgraded_from(old, state)
    if machine.is_keyed and isinstance(state, Map) and not isinstance(converted, Map):
        raise TypeError("the state of a keyed machine must be a Map")
    if converted is None and state is not None:
        raise TypeError("it returns no state")
