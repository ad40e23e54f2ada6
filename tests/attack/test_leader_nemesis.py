"""
Tests the nemesis of ``multipaxos attack`` that targets the leader, on Raft with injected bugs.

This nemesis normally runs in real time. Here it runs in lockstep, so that the results are
reproducible.
"""

from pathlib import Path

import pytest
from tests.attack.mistakes import Mistake
from tests.attack.support import TIMEOUT_SECONDS, write_solution

from multipaxos.instruments.attack import run as run_module
from multipaxos.instruments.attack.cluster import Cluster
from multipaxos.instruments.attack.leader_nemesis import LeaderNemesis
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.run import AttackRun, run_from_seed
from multipaxos.instruments.attack.steps import Action, Setup
from multipaxos.instruments.attack.workload import Workload

RUN_SECONDS = 32.0
# Each bug is a set of text replacements in the source of a correct Raft.
MISTAKES = {
    "a deposed leader reads its own copy": {
        "on_read = on_write = on_cas = on_request": """on_write = on_cas = on_request
    def on_read(self, client, body):
        if self.leader != self.name: return self.on_request(client, body)
        self.reply(client, body, self.execute(body))"""
    },
    "an answer counts for the whole log": {
        'max(self.match[sender], body["to"])': "len(self.log) - 1"
    },
    "an answer from an earlier term counts": {
        "if not self.is_current(body) or self.leader !=": (
            "self.is_current(body)\n        if self.leader !="
        )
    },
    "an entry of an earlier term is committed by counting": {
        "self.log[place][0] == self.term": "self.log[-1][0] == self.term"
    },
    "requests of an earlier term are answered": {
        "self.leader, self.asked = self.name, {}": (
            'self.leader, self.asked = self.name, getattr(self, "asked", {})'
        )
    },
    "a node votes twice in a term": {" and not self.voted_for": ""},
    "a vote is not recorded": {"self.voted_for = sender": "pass"},
    "the longest log wins": {'body["last"] >= self.last()': 'body["last"][1] >= len(self.log)'},
    "the leader does not count itself": {"[len(self.log) - 1, *self": "[0, *self"},
}


@pytest.fixture(autouse=True)
def _use_leader_nemesis(monkeypatch: pytest.MonkeyPatch) -> None:
    def inject_faults(cluster: Cluster, workload: Workload) -> None:
        nemesis = LeaderNemesis(cluster, workload, RUN_SECONDS)
        for number in range(round(5 * RUN_SECONDS)):
            nemesis.scheduler.time.call_at(number / 5, nemesis.send_client_request)
        cluster.start()
        nemesis.scheduler.run(RUN_SECONDS)
        cluster.is_lockstep = False  # Stop the nemesis as a real-time run would.
        nemesis.stop()
        cluster.is_lockstep = True

    monkeypatch.setattr(run_module, "_inject_faults", inject_faults)


def run_with_leader_nemesis(command: tuple[str, ...]) -> AttackRun:
    # A linearizable key-value workload. patience_seconds is the request timeout after the faults.
    setup = Setup(workload="lin-kv", seed="1", seconds=RUN_SECONDS, patience_seconds=5.0)
    with Program(command, timeout_seconds=TIMEOUT_SECONDS) as program:
        return run_from_seed(program, setup)


def test_a_correct_raft_passes_and_its_leader_is_killed_once(tmp_path: Path) -> None:
    """The nemesis kills a leader only after a majority has made progress without it."""
    run = run_with_leader_nemesis(write_solution(tmp_path, "raft.py"))

    assert run.violation is None
    assert sum(step.action is Action.CRASH for step in run.steps) == 1


@pytest.mark.parametrize("name", MISTAKES)
def test_a_bug_in_raft_is_found_in_one_run(tmp_path: Path, name: str) -> None:
    """Each bug needs a precisely timed leader change, and some need five in a row."""
    course_milestone = 5
    failing_run = 1
    mistake = Mistake(course_milestone, failing_run, MISTAKES[name])
    command = write_solution(tmp_path, "raft.py", mistake)

    run = run_with_leader_nemesis(command)

    assert run.violation is not None
    assert run.violation.rule in ("Linearizability", "Progress") or "_ok" in str(run.violation)


def test_a_fixed_primary_is_not_killed(tmp_path: Path) -> None:
    """Maelstrom accepts a store without failover, so it must pass."""
    edits = {"if self.leader != self.name:\n": 'if self.leader != self.name == "n1":\n'}

    run = run_with_leader_nemesis(write_solution(tmp_path, "raft.py", Mistake(5, 1, edits)))

    assert run.violation is None
    assert not any(step.action is Action.CRASH for step in run.steps)
