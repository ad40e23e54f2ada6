"""
A released version of the state machine never changes: servers of that release run it too.

Each line of ``tests/releases/commands`` has a version number and the syntax of a command that this
version introduced or changed.
"""

from pathlib import Path

import pytest

from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import LOCAL_COMMANDS
from multipaxos.machines.register import Register
from multipaxos.machines.versions.definitions import COMMANDS_V4

RELEASED_DECLARATIONS = [
    (int(version), declaration)
    for line in (Path(__file__).parents[1] / "releases/commands").read_text().splitlines()
    for version, _, declaration in [line.partition(" ")]
]
LAST_RELEASED_VERSION = max(version for version, _ in RELEASED_DECLARATIONS)
"""The newest frozen version."""

FAILURE_INSTRUCTIONS = """
Version {version} differs from what its release has: {difference}.
A server of that release would apply the same link differently, and lose acknowledged writes.
1. If version {version} is the newest, begin a new one.
   In src/multipaxos/machines/versions/definitions.py,
   add one line where it says so, with the names that version {version} had:
       VERSION_{version} = _add_older_version({names}, CURRENT_FEATURES)
   The machines, the protocol's release and the switch of old chains follow from that line.
2. If you have changed a command, put its old declaration into that table.
3. Give this release the new version in MACHINE_VERSIONS,
   in src/multipaxos/cli/deployment/checks.py.
4. When the new version is released, add its new declarations to tests/releases/commands.
"""


@pytest.mark.parametrize("version", range(1, LAST_RELEASED_VERSION + 1))
def test_a_released_version_has_the_commands_of_its_release(version: int) -> None:
    released = {
        line.split()[1]: line
        for introduced_in, line in RELEASED_DECLARATIONS
        if introduced_in <= version
    }
    # No link has a local command: see tests/runtime/test_key_orders.py.
    all_forms = Dictionary().of_version(version).forms
    forms = [form for name, form in all_forms.items() if name not in LOCAL_COMMANDS]

    declared = {f"{'reads' if form.reads else 'writes'} {form.usage}" for form in forms}

    if difference := declared ^ {*released.values()}:
        later = " ".join(name for name in released if name not in COMMANDS_V4)
        names = f'f"{{_NAMES_V4}} {later}"' if later else "_NAMES_V4"
        steps = FAILURE_INSTRUCTIONS.format(
            version=version, difference=sorted(difference), names=names
        )
        pytest.fail(steps, pytrace=False)


def test_both_machines_have_every_version_up_to_the_release() -> None:
    """A server infers from a peer's release number which versions the peer supports."""
    for machine in (Dictionary(), Register()):
        versions = range(1, CURRENT_RELEASE + 1)
        assert [machine.of_version(version).version for version in versions] == [*versions]
        assert machine.version == CURRENT_RELEASE
