"""
The storage keeps every acknowledged save when its process is killed with SIGKILL.

Each save appends one link, so ``state.instance``, the number of the next link, counts the saves.
"""

import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from multipaxos.machines.register import Register
from multipaxos.runtime.storage import LogStorage

pytestmark = pytest.mark.live


SAVE_LOOP_PROGRAM = """
import os, sys
from dataclasses import replace
from pathlib import Path
from multipaxos.chain.links import DecidedLink, DurableState
from multipaxos.chain.effects import Save
from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Updates
from multipaxos.machines.register import Register
from multipaxos.chain.links import RequestID, Update
from multipaxos.runtime.storage import LogStorage
machine = Register()
for line in sys.stdin:
    saving = os.fork()
    if not saving:
        break
    os.waitpid(saving, 0)
    print("killed", flush=True)
else:
    sys.exit()
directory = line.rstrip()
disk = LogStorage(
    Path(directory), cluster="main", uid="A", machine=machine, sessions_max=9, history_max=20
)
state = disk.load() or DurableState(birth="b")
print(os.getpid(), flush=True)
while True:
    number = state.instance
    command = ("SET", str(number + 1) * 1000)
    update = Update(request_id=RequestID("c", number), command=command, since=0)
    link = Updates(updates=(update,))
    effect = apply_link(state.snapshot, number, link, machine=machine, sessions_max=9)
    state = replace(state, instance=number + 1, snapshot=effect.snapshot)
    disk.save(Save(state=state, decided=(DecidedLink(number=number, link=link),)))
    # In one piece: print may be killed between a number and the end of its line.
    os.write(1, b"%d\\n" % (number + 1))
"""


class SaverProcess:
    """Forks a child that saves in a loop, once for each call of ``save_then_kill``."""

    def __init__(self) -> None:
        self._program = subprocess.Popen(
            [sys.executable, "-c", SAVE_LOOP_PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def save_then_kill(self, directory: Path, *, saves: int, seconds: float) -> int:
        """Kill a child after *saves* saves plus *seconds*; return its last acknowledged save."""
        assert self._program.stdin is not None
        assert self._program.stdout is not None
        self._program.stdin.write(f"{directory}\n")
        self._program.stdin.flush()
        pid = int(self._program.stdout.readline())
        acknowledged = [int(self._program.stdout.readline()) for _ in range(saves)]
        time.sleep(seconds)
        os.kill(pid, signal.SIGKILL)
        while (line := self._program.stdout.readline()) != "killed\n":
            acknowledged.append(int(line))
        return acknowledged[-1] if acknowledged else 0

    def close(self) -> None:
        self._program.communicate()


@pytest.fixture
def saver() -> Iterator[SaverProcess]:
    program = SaverProcess()
    yield program
    program.close()


def assert_state_recovered(directory: Path, acknowledged: int) -> None:
    storage = LogStorage(
        directory, cluster="main", uid="A", machine=Register(), sessions_max=9, history_max=20
    )
    state = storage.load()
    newest = [decided.number for decided in storage.history(20)]
    storage.close()
    if state is None:
        assert acknowledged == 0
        return
    assert state.instance in {acknowledged, acknowledged + 1}
    assert state.snapshot.value == str(state.instance) * 1000
    assert newest == list(range(max(0, state.instance - 20), state.instance))


def test_kill_9_loses_nothing_acknowledged(saver: SaverProcess, tmp_path: Path) -> None:
    rng = random.Random(1)
    acknowledged = 0
    for _ in range(10):
        last = saver.save_then_kill(
            tmp_path / "data", saves=rng.randrange(1, 20), seconds=rng.uniform(0, 0.01)
        )
        acknowledged = max(acknowledged, last)

        assert_state_recovered(tmp_path / "data", acknowledged)

        storage = LogStorage(
            tmp_path / "data",
            cluster="main",
            uid="A",
            machine=Register(),
            sessions_max=9,
            history_max=20,
        )
        state = storage.load()
        storage.close()
        acknowledged = 0 if state is None else state.instance
    assert acknowledged > 10


def test_kill_9_in_the_first_save_leaves_a_state_or_none(
    saver: SaverProcess, tmp_path: Path
) -> None:
    """A half-written state file would keep the server from ever starting."""
    rng = random.Random(2)
    for number in range(10):
        directory = tmp_path / str(number)

        acknowledged = saver.save_then_kill(directory, saves=0, seconds=rng.uniform(0, 0.01))

        assert_state_recovered(directory, acknowledged)
