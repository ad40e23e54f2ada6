"""
Replays the links in a file, and prints a checksum of each link's effect.

In the checkout of a release, ``python -m tests.commands.replay LINKS`` prints the checksums that
later releases must match.

Each line is JSON. An object starts a new chain, and gives its state machine and replicated settings
(the ``Rules`` in its ``Charter``). An array is one link: the elapsed time, and then a command.
"""

import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from zlib import crc32

from tests.chain.support import applied_commands

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.json_values import to_json_value
from multipaxos.machines.keyspace.quota import size_of
from multipaxos.machines.state_machine import Failure, changes_of


def result_as_json(result: Any, version: int) -> Any:
    """Return *result* as JSON. Before version 7, only the first word of an error is stable."""
    if isinstance(result, Failure):
        return {"error": result.text if version >= 7 else result.text.split()[0]}
    if isinstance(result, tuple):
        return [result_as_json(item, version) for item in result]
    return result


def replay(lines: Iterable[str]) -> Iterator[str]:
    """Yield a checksum for each link: of its digest, size, state, result and changes."""
    newest_machine = find_machine("dictionary")
    snapshot = Snapshot(value=None)
    for number, line in enumerate(map(json.loads, lines)):
        if isinstance(line, dict):
            newest_machine = find_machine(line["machine"])
            rules = Rules(
                sessions_max=9, machine_version=line["version"], quota_mib=line["quota_mib"]
            )
            snapshot = Snapshot(
                value=newest_machine.initial(), charter=Charter(members=(), rules=rules, since=0)
            )
            continue
        elapsed, *command = line
        update = Update(request_id=RequestID("c", number), command=tuple(command), since=number)
        link = Updates(updates=(update,), passed=elapsed)
        effect = apply_link(snapshot, number, link, machine=newest_machine, sessions_max=9)
        after = effect.snapshot
        _, outcome = effect.outcomes[0]
        # at() sets the state machine's clock.
        machine = newest_machine.of_version(after.charter.rules.machine_version).at(after.time)  # type: ignore[union-attr]
        changes = changes_of(applied_commands(effect), snapshot.value, machine)
        state = crc32(json.dumps(to_json_value(after.value), sort_keys=True).encode())
        result = result_as_json(outcome.result, machine.version)  # type: ignore[union-attr]
        observed = [after.digest, size_of(after.value), state, result, changes]
        yield f"{crc32(json.dumps(observed).encode()):08x}"
        snapshot = after


if __name__ == "__main__":
    checksums = replay(Path(sys.argv[1]).read_text().splitlines())
    sys.stdout.writelines(f"{checksum}\n" for checksum in checksums)
