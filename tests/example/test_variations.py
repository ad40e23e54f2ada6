"""
``multipaxos example --check`` rejects learners' wrong mixins, and accepts their correct changes.

The check must name the rule that a mixin breaks: see spec/rules.py.
"""

from pathlib import Path
from typing import Any

import pytest
from tests.example.guide import blocks, solution
from tests.example.loading import Edit, load_example, load_with_mixin

from multipaxos.instruments.example.checking import (
    RUNS,
    format_failure,
    generate_runs,
    shortest_failure,
)

MIXIN_PREAMBLE = """
import hashlib, json, random
from dataclasses import replace
from composable_paxos import *
from replicated_value import *
class Mine(BaseReplicatedValue):"""


def example_with_mixin(body: str) -> Any:
    """Return the example with a mixin of this *body*."""
    return load_with_mixin(MIXIN_PREAMBLE + body, "Mine")


WRONG_MIXINS = {
    "the last report wins": (
        "highest-wins",
        """
    def receive_promise(self, sender, message: Promise):
        if message.accepted_value and not self.paxos.asked_to_accept:
            self.paxos.adopted_id = LOWEST
        super().receive_promise(sender, message)""",
    ),
    "a promise of an earlier round counts": (
        "promise-quorum",
        """
    def receive_promise(self, sender, message: Promise):
        super().receive_promise(sender, replace(message, proposal_id=self.paxos.proposal_id))""",
    ),
    "votes of different rounds add up": (
        "accept-quorum",
        """
    def instance_began(self):
        super().instance_began()
        self.voters = {}
    def receive_accepted(self, sender, message: Accepted):
        self.voters.setdefault(message.value, set()).add(sender)
        if 2 * len(self.voters[message.value]) > len(self.peers):
            self.advance(self.state.instance, message.value)""",
    ),
    "a promise reports no vote": (
        "true-promises",
        """
    def send(self, receiver, message):
        if isinstance(message, Promise):
            message = replace(message, accepted_id=LOWEST, accepted_value=None)
        super().send(receiver, message)""",
    ),
    "a late promise changes the value": (
        "one-value",
        """
    def receive_promise(self, sender, message: Promise):
        self.paxos.asked_to_accept = False
        super().receive_promise(sender, message)""",
    ),
    "a message leaves first, and errors are swallowed": (
        "save-first",
        """
    def send(self, receiver, message):
        try:
            self.host.send(receiver, self.state.instance, message)
        except Exception:
            pass
        super().send(receiver, message)""",
    ),
}


@pytest.mark.parametrize("name", WRONG_MIXINS)
def test_a_wrong_mixin_breaks_its_rule(name: str) -> None:
    rule, body = WRONG_MIXINS[name]

    first = next(run for run in generate_runs(example_with_mixin(body), range(RUNS)) if run.error)

    assert f'rule "{rule}"' in str(first.error)


CORRECT_MIXINS = {
    "a link appends to a list": """
    def link_for(self, value):
        before = json.loads(self.state.last_link.value or "[]")
        return super().link_for(json.dumps([*before, value]))""",
    "a link adds to a sum": """
    def link_for(self, value):
        return super().link_for(str(int(self.state.last_link.value or 0) + int(value)))""",
    "a value is changed on arrival": """
    def receive_propose(self, sender, message: Propose):
        digest = hashlib.sha256(message.value.encode()).hexdigest()
        super().receive_propose(sender, Propose(digest))""",
    "waiting values share a link": """
    def _propose_next(self):
        if len(self.waiting) > 1 and self.paxos.wish is None:
            self.waiting = deque([" ".join(self.waiting)])
        super()._propose_next()""",
    "all promise, and one vote decides": """
    def _enter(self, state):
        super()._enter(state)
        sizes = {"promise_size": len(self.peers), "accept_size": 1}
        self.paxos.quorums = replace(self.paxos.quorums, **sizes)""",
    "A counts three times": """
    def _enter(self, state):
        super()._enter(state)
        self.paxos.quorums = Weighted.majority(self.peers)
class Weighted(Quorums):
    def have_promised(self, uids):
        return 2 * (len(uids) + 2 * ("A" in uids)) > len(self.acceptors) + 2
    have_accepted = have_promised""",
    "a message to itself skips the network": """
    def broadcast(self, message):
        for uid in self.peers:
            if uid != self.uid:
                self.send(uid, message)
        self.receive(self.uid, self.state.instance, message)""",
    "only the proposer learns": """
    def receive_accept(self, sender, message: Accept):
        self.send(sender, self.paxos.receive_accept(message))
        self._watch_proposer()""",
    "numbers jump": """
    def start_round(self):
        self.paxos.lowest_number += random.randint(1, 100)
        super().start_round()""",
    "a follower forwards": """
    def _refuse(self, value):
        if self.state.last_link.master in (None, self.uid):
            self.host.log(f"sorry, {value} is too early")
        else:
            self.send(self.state.last_link.master, Propose(value))""",
    "every message is logged": """
    def receive(self, sender, instance, message):
        self.host.log(f"{sender}: {message}")
        super().receive(sender, instance, message)""",
}
CORRECT_EDITS = {
    "a long lease": Edit("LEASE_SECONDS = 5.0", "LEASE_SECONDS = 60.0"),
    "a short lease": Edit("LEASE_SECONDS = 5.0", "LEASE_SECONDS = 0.5"),
    "rare syncs": Edit("SYNC_SECONDS = 1.0", "SYNC_SECONDS = 10.0"),
}


@pytest.mark.parametrize("name", [*CORRECT_MIXINS, *CORRECT_EDITS])
def test_a_correct_variation_passes_the_check(name: str) -> None:
    """The check must enforce the rules of Paxos, not the example's design choices."""
    if name in CORRECT_MIXINS:
        example = example_with_mixin(CORRECT_MIXINS[name])
    else:
        example = load_example(CORRECT_EDITS[name])

    seeds = [40, *range(500, 508)]
    runs = generate_runs(example, seeds)

    assert [run.error for run in runs if run.error] == []


def test_a_failure_is_shrunk_and_drawn_as_in_the_guide() -> None:
    guides_wrong_example = load_with_mixin(solution("stubborn.py"), "Stubborn")
    seeds = [50]
    run = shortest_failure(generate_runs(guides_wrong_example, seeds))

    assert run is not None
    diagram, explanation = blocks("text", "Change it")[0].split("\n\n")
    assert format_failure(run, Path()).endswith(f"{diagram}\n\n{' '.join(explanation.split())}")
    shorter_schedules = (
        run.actions[:index] + run.actions[index + 1 :] for index in range(len(run.actions))
    )
    assert not any(run.replay(actions).error for actions in shorter_schedules)
