"""One mistake for each rule of the example, with the check that finds it."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.example import scenarios
from tests.example.failures import SEEDS, failures
from tests.example.loading import Edit, load
from tests.example.model import EXPLORATIONS, ExampleModel
from tests.example.steps import HeldRun

from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.invariants.violation import InvariantViolation

Check = Callable[[Any], None]


def random_runs(invariant: str, *, master: bool = False) -> Check:
    """Expect one of the suite's random runs to break *invariant*."""

    def check(example: Any) -> None:
        assert invariant in failures(example, master=master, seeds=SEEDS)

    return check


def exploration(name: str, invariant: str) -> Check:
    """Expect the exploration *name* to find a run that breaks *invariant*."""

    def check(example: Any) -> None:
        violation = explore(ExampleModel(example, EXPLORATIONS[name])).violation
        assert violation is not None
        assert violation.name.endswith(invariant)

    return check


def directed_run(scenario: Check) -> Check:
    """Expect *scenario* to fail."""

    def check(example: Any) -> None:
        with pytest.raises((AssertionError, AttributeError)):
            scenario(example)

    return check


MISTAKES = {
    # replicated_value.py
    "votes count in any instance": (
        Edit("and instance != self.state.instance:", "and False:"),
        exploration("two links", "ResolvedMeansChosen"),
    ),
    "send does not save": (
        Edit("            self.host.save(state)\n", ""),
        exploration("acceptor restarts", "Agreement"),
    ),
    "a decision is not saved": (
        Edit("link)\n        self.host.save(state)\n", "link)\n"),
        random_runs("SavedBeforeSent"),
    ),
    "a restart forgets votes": (
        Edit("quorums, state.acceptor,", "quorums, AcceptorState(),"),
        random_runs("PromiseKept"),
    ),
    "a restart reuses numbers": (
        Edit("max(MASTERS_NUMBER, state.last_number)", "MASTERS_NUMBER"),
        exploration("proposer restarts", "OneValuePerNumber"),
    ),
    "anyone may use number 1": (
        Edit("max(MASTERS_NUMBER, state.last_number)", "state.last_number"),
        exploration("master and rival", "Agreement"),
    ),
    "a quorum of too few": (
        Edit("majority(self.peers)", "majority([self.uid])"),
        exploration("duel", "ResolvedMeansChosen"),
    ),
    "a chosen value stays queued": (
        Edit("  self.waiting.popleft()\n", "  pass\n"),
        random_runs("AppliedOnce"),
    ),
    "a value that lost is dropped": (
        Edit("if link == self.paxos.wish:", "if True:"),
        random_runs("NothingVanishes"),
    ),
    "a catch-up repeats a value": (
        Edit("elif has_skipped and self.wish_was_sent:", "elif False:"),
        random_runs("AppliedOnce", master=True),
    ),
    "a catch-up drops a value": (
        Edit("has_skipped and self.wish_was_sent:", "has_skipped:"),
        random_runs("NothingVanishes"),
    ),
    "the queue waits for a client": (
        Edit("began()\n        self._propose_next()", "began()"),
        random_runs("NothingVanishes"),
    ),
    # resolution_strategy.py
    "no retransmission": (
        Edit("self.broadcast(self.paxos.request_in_flight())", "pass"),
        random_runs("Progress", master=True),
    ),
    "a refused number is repeated": (
        Edit("if self.paxos.refused_by:", "if False:"),
        directed_run(scenarios.one_nack_ends_a_round_if_the_third_server_is_down),
    ),
    "no retry": (
        Edit('self.host.set_timer("drive", self.backoff_seconds(), self._drive)', "pass"),
        random_runs("NothingVanishes"),
    ),
    "no backoff": (
        Edit("self.host.random.uniform(0, self.backoff_window)", "0"),
        directed_run(scenarios.backoff_ends_a_duel),
    ),
    "no takeover": (
        Edit("self.propose(self.paxos.state.accepted_value)", "pass"),
        directed_run(scenarios.the_mode_can_be_switched_with_a_value_in_flight),
    ),
    "no takeover after a restart": (
        Edit('"drive")\n        self._watch_proposer()', '"drive")'),
        directed_run(scenarios.the_mode_can_be_switched_with_a_value_in_flight),
    ),
    "a timer outlives its instance": (
        Edit('self.host.cancel_timer("drive")', "pass"),
        directed_run(scenarios.a_lost_accept_is_repeated_soon_and_not_forever),
    ),
    # sync_strategy.py
    "only one sync": (
        Edit('self.host.set_timer("sync", SYNC_SECONDS, self._sync)', "pass"),
        random_runs("Progress"),
    ),
    "a catch-up goes back": (
        Edit("if message.number >= self.state.instance:", "if True:"),
        random_runs("PromiseKept"),
    ),
    "a late proposer is ignored": (
        Edit("self.receive_sync(sender, Sync(instance))", "pass"),
        directed_run(scenarios.a_proposer_that_is_behind_catches_up_and_keeps_its_value),
    ),
    "a late acceptor does not ask": (
        Edit("self.send(sender, Sync(self.state.instance))", "pass"),
        directed_run(scenarios.an_acceptor_that_is_behind_asks_the_proposer),
    ),
    # master_strategy.py
    "any candidate skips phase 1": (
        Edit("self.state.last_link.master == self.uid and ", ""),
        exploration("master and rival", "Agreement"),
    ),
    "number 1 is used again": (
        Edit(" and self.state.last_number == 0:", ":"),
        exploration("master restarts", "OneValuePerNumber"),
    ),
    "the lease counts from learning": (
        Edit("self.proposed_at + TRUST", "self.host.now() + TRUST"),
        directed_run(scenarios.a_renewal_that_is_learned_late_ends_in_time),
    ),
    "the lease has no margin": (
        Edit("0.9 * LEASE_SECONDS", "LEASE_SECONDS"),
        random_runs("OneReader", master=True),
    ),
    "an old bid starts a lease": (
        Edit("if self.state.last_number == 0:", "if True:"),
        directed_run(scenarios.a_bid_from_before_a_crash_starts_no_lease),
    ),
    "a rival does not wait": (
        Edit("LEASE_SECONDS if master else 0", "0"),
        random_runs("OneReader", master=True),
    ),
    "a follower takes values": (
        Edit("if self.is_master:", "if True:"),
        random_runs("OneReader", master=True),
    ),
    "a deposed master goes on": (
        Edit("while self.waiting:", "while False:"),
        random_runs("OneReader", master=True),
    ),
    "no renewal": (
        Edit("max(0, self.trusted_until - self.host.now()) / 2", "LEASE_SECONDS"),
        directed_run(scenarios.a_master_stays_master_whether_busy_or_idle),
    ),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_planted_mistake_is_found(name: str) -> None:
    """Every rule is needed, and the checks can fail."""
    edit, is_found_by = MISTAKES[name]

    is_found_by(load(edit))


BREACHES = {
    "votes count in any instance": "was-asked",
    "a restart forgets votes": "keep-promise",
    "a restart reuses numbers": "new-number",
    "a quorum of too few": "promise-quorum",
    "any candidate skips phase 1": "own-office",
    "number 1 is used again": "number-one-once",
    "the lease counts from learning": "lease-runs",
    "the lease has no margin": "lease-runs",
    "an old bid starts a lease": "lease-runs",
    "a rival does not wait": "wait-out-lease",
}


@pytest.mark.parametrize("name, rule", BREACHES.items())
def test_a_planted_mistake_breaks_a_rule_of_the_specification(name: str, rule: str) -> None:
    """It shows within two runs, long before it does harm."""
    runs = (HeldRun(load(MISTAKES[name][0]), seed, master=True) for seed in range(2))

    with pytest.raises(InvariantViolation, match=f'against the rule "{rule}"'):
        list(map(HeldRun.play, runs))
