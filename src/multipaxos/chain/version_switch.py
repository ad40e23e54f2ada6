"""
Dry-runs the state conversion of a custom state machine, before a version upgrade is proposed.

An exception in the conversion would stop every server at that link. A failure is recorded in the
link, because the user will fix the conversion, and a replay must then still refuse the upgrade.
"""

from collections.abc import Sequence
from dataclasses import replace

from multipaxos.chain.links import Snapshot, Update, has_no_reconfiguration
from multipaxos.machines.charter import (
    apply_charter_command,
    failed_conversion_command,
    version_of_machine,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import State, StateMachine


def check_version_switch(
    updates: Sequence[Update], before: Snapshot, newest_machine: StateMachine
) -> Sequence[Update]:
    """
    Return the *updates* to propose next, on the state *before*.

    At least one update changes the charter, which includes the state machine's version. That update
    gets its own link, so that it converts exactly the tested state.
    """
    change_index = next(
        index for index, update in enumerate(updates) if not has_no_reconfiguration([update])
    )
    if change_index:
        return updates[:change_index]
    # Only the resulting version matters here, so the link number is a dummy 0.
    charter, _ = apply_charter_command(before.charter, 0, updates[0].command)
    old_version = version_of_machine(before.charter)
    new_version = version_of_machine(charter)
    if old_version < new_version <= newest_machine.version:
        try:
            _try_conversion(newest_machine.of_version(new_version), old_version, before.value)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever it may raise
            return [replace(updates[0], command=failed_conversion_command(f"{error!a:.200}"))]
    return updates[:1]


def _try_conversion(machine: StateMachine, old_version: int, state: State) -> None:
    converted = machine.upgraded_from(old_version, state)
    # A keyed machine is a key-value store.
    if machine.is_keyed and isinstance(state, Map) and not isinstance(converted, Map):
        raise TypeError("the state of a keyed machine must be a Map")
    if converted is None and state is not None:
        raise TypeError("it returns no state")
