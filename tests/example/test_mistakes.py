"""
Mutation tests: ``multipaxos example --check`` finds each bug that is injected into the example.

The check must name the rule that the bug breaks: see spec/rules.py.
"""

import re
from collections.abc import Callable
from itertools import islice
from typing import Any

import pytest
from tests.example import scenarios
from tests.example.loading import Edit, load_example
from tests.example.model import EXPLORATIONS, ExampleModel

from multipaxos.instruments.example.checking import RUNS, generate_runs, shortest_failure
from multipaxos.instruments.example.refinement import BrokenRule
from multipaxos.instruments.exploration.engine import explore

Check = Callable[[Any], None]


def found_by_model_checker(name: str, invariant: str) -> Check:
    """Expect the exploration *name* to find a run that breaks *invariant*."""

    def check(example: Any) -> None:
        violation = explore(ExampleModel(example, EXPLORATIONS[name])).violation
        assert violation is not None
        assert violation.name.endswith(invariant)

    return check


def found_by_scenario(scenario: Check) -> Check:
    """Expect *scenario* to fail."""

    def check(example: Any) -> None:
        with pytest.raises((AssertionError, TypeError, BrokenRule)):
            scenario(example)

    return check


MISTAKES = {
    # replicated_value.py
    "votes count in any instance": (
        Edit("and instance != self.state.instance:", "and False:"),
        "was-asked",
    ),
    "send does not save": (Edit("            self.host.save(state)\n", ""), "save-first"),
    "a decision is not saved": (
        Edit("link)\n        self.host.save(state)\n", "link)\n"),
        "save-first",
    ),
    "a restart forgets votes": (
        Edit("quorums, state.acceptor,", "quorums, AcceptorState(),"),
        "keep-promise",
    ),
    "a restart reuses numbers": (
        Edit("max(MASTERS_NUMBER, state.last_number)", "MASTERS_NUMBER"),
        "new-number",
    ),
    "anyone may use number 1": (
        Edit("max(MASTERS_NUMBER, state.last_number)", "state.last_number"),
        "own-number",
    ),
    "a quorum of too few": (Edit("majority(self.peers)", "majority([self.uid])"), "promise-quorum"),
    "a chosen value stays queued": (Edit("  self.waiting.popleft()\n", "  pass\n"), "written-once"),
    "a value that lost is dropped": (Edit("if link == self.paxos.wish:", "if True:"), "progress"),
    "a catch-up repeats a value": (
        Edit("elif has_skipped and self.wish_was_sent:", "elif False:"),
        "written-once",
    ),
    "a catch-up drops a value": (
        Edit("has_skipped and self.wish_was_sent:", "has_skipped:"),
        "nothing-vanishes",
    ),
    "the queue waits for a client": (
        Edit("began()\n        self._propose_next()", "began()"),
        "progress",
    ),
    # resolution_strategy.py
    "no retransmission": (
        Edit("self.broadcast(self.paxos.request_in_flight())", "pass"),
        "progress",
    ),
    "a refused number is repeated": (Edit("if self.paxos.refused_by:", "if False:"), "progress"),
    "no retry": (
        Edit('self.host.set_timer("drive", self.backoff_seconds(), self._drive)', "pass"),
        "progress",
    ),
    "no backoff": (Edit("self.host.random.uniform(0, self.backoff_window)", "0"), "progress"),
    "no takeover": (Edit("self.propose(self.paxos.state.accepted_value)", "pass"), "progress"),
    "no takeover after a restart": (
        Edit('"drive")\n        self._watch_proposer()', '"drive")'),
        "progress",
    ),
    "a timer outlives its instance": (
        Edit('self.host.cancel_timer("drive")', "pass"),
        "with a dataclass",
    ),
    # sync_strategy.py
    "only one sync": (
        Edit('self.host.set_timer("sync", SYNC_SECONDS, self._sync)', "pass"),
        "progress",
    ),
    "a catch-up goes back": (
        Edit("if message.number >= self.state.instance:", "if True:"),
        "keep-promise",
    ),
    "a late proposer is ignored": (Edit("self.receive_sync(sender, Sync(instance))", "pass"), None),
    "a late acceptor does not ask": (
        Edit("self.send(sender, Sync(self.state.instance))", "pass"),
        None,
    ),
    # master_strategy.py
    "any candidate skips phase 1": (
        # "own-office": only the current master may skip phase 1.
        Edit("self.state.last_link.master == self.uid and ", ""),
        "own-office",
    ),
    "number 1 is used again": (Edit(" and self.state.last_number == 0:", ":"), "number-one-once"),
    "the lease counts from learning": (
        Edit("self.proposed_at + TRUST", "self.host.now() + TRUST"),
        "lease-runs",
    ),
    "the lease has no margin": (Edit("0.9 * LEASE_SECONDS", "LEASE_SECONDS"), "wait-out-lease"),
    "an old bid starts a lease": (
        Edit("if self.state.last_number == 0:", "if True:"),
        "lease-runs",
    ),
    "a rival does not wait": (Edit("LEASE_SECONDS if master else 0", "0"), "wait-out-lease"),
    "a follower takes values": (Edit("if self.is_master:", "if True:"), "wait-out-lease"),
    "a deposed master goes on": (Edit("while self.waiting:", "while False:"), "wait-out-lease"),
    "no renewal": (
        Edit("max(0, self.trusted_until - self.host.now()) / 2", "LEASE_SECONDS"),
        "progress",
    ),
}
"""
Each edit, and the rule that it breaks.

Two edits break no rule. They only remove an optimization, so that a lagging server waits for its
next periodic sync. One edit crashes the server by sending None; its entry quotes that error.
"""
FIRST_SEEDS = {
    "a deposed master goes on": 319,
    "a catch-up repeats a value": 288,
    "a catch-up drops a value": 240,
    "number 1 is used again": 125,
}
"""Only late seeds reveal these bugs, so the tests skip the earlier seeds."""


@pytest.mark.parametrize("name", [name for name, (_, rule) in MISTAKES.items() if rule])
def test_the_check_names_the_rule_that_a_mistake_breaks(name: str) -> None:
    edit, rule = MISTAKES[name]

    runs = generate_runs(load_example(edit), range(FIRST_SEEDS.get(name, 0), RUNS))

    assert any(str(rule) in str(run.error) for run in runs)


@pytest.mark.parametrize(
    "name, message_type",
    [("a restart reuses numbers", "Prepare"), ("number 1 is used again", "Accept")],
)
def test_the_diagram_shows_both_uses_of_a_proposal_number(name: str, message_type: str) -> None:
    """The first use must be drawn even though none of its messages was delivered."""
    runs = generate_runs(load_example(MISTAKES[name][0]), range(FIRST_SEEDS.get(name, 0), RUNS))
    run = shortest_failure(islice((run for run in runs if run.error), 1))
    assert run is not None

    *earlier, last = run.rows()

    reuse = re.match(rf"sends (link \d+: )?{message_type} \S+", last.text)
    assert reuse is not None
    assert [row.uid for row in earlier if row.text.startswith(reuse[0])] == [last.uid]


ALSO_FOUND_BY = {
    "votes count in any instance": found_by_model_checker("two links", "ResolvedMeansChosen"),
    "send does not save": found_by_model_checker("acceptor restarts", "Agreement"),
    "a restart reuses numbers": found_by_model_checker("proposer restarts", "OneValuePerNumber"),
    "anyone may use number 1": found_by_model_checker("master and rival", "Agreement"),
    "a quorum of too few": found_by_model_checker("duel", "ResolvedMeansChosen"),
    "a refused number is repeated": found_by_scenario(
        scenarios.one_nack_ends_a_round_if_the_third_server_is_down
    ),
    "no backoff": found_by_scenario(scenarios.backoff_ends_a_duel),
    "no takeover": found_by_scenario(scenarios.the_mode_can_be_switched_with_a_value_in_flight),
    "no takeover after a restart": found_by_scenario(
        scenarios.the_mode_can_be_switched_with_a_value_in_flight
    ),
    "a timer outlives its instance": found_by_scenario(
        scenarios.a_lost_accept_is_repeated_soon_and_not_forever
    ),
    "a late proposer is ignored": found_by_scenario(
        scenarios.a_proposer_that_is_behind_catches_up_and_keeps_its_value
    ),
    "a late acceptor does not ask": found_by_scenario(
        scenarios.an_acceptor_that_is_behind_asks_the_proposer
    ),
    "any candidate skips phase 1": found_by_model_checker("master and rival", "Agreement"),
    "number 1 is used again": found_by_model_checker("master restarts", "OneValuePerNumber"),
    "the lease counts from learning": found_by_scenario(
        scenarios.a_renewal_that_is_learned_late_ends_in_time
    ),
    "an old bid starts a lease": found_by_scenario(
        scenarios.a_renewal_from_before_a_crash_starts_no_lease
    ),
    "no renewal": found_by_scenario(scenarios.a_master_stays_master_whether_busy_or_idle),
}


@pytest.mark.parametrize("name", ALSO_FOUND_BY)
def test_the_model_checker_and_the_scenarios_catch_injected_bugs(name: str) -> None:
    ALSO_FOUND_BY[name](load_example(MISTAKES[name][0]))
