"""Tests the analysis commands with user-defined messages and state machines."""

from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import ClassVar

import pytest
from click.testing import CliRunner
from typing_extensions import override

from multipaxos import CommandForm, StateMachine
from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.cli import main
from multipaxos.instruments.lab.explain import explain
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.machines.state_machine import Command, Result, State
from multipaxos.trace import read_trace

THIS_MODULE = "tests.cli.test_own_classes"
VERSIONS_MODULE = "tests.chain.test_versions"
PRE_VOTING = ("--with", "tests.strategies.pre_vote:PreVoting")
SIMULATE = ("simulate", "--seed", "1", "--seconds", "2")
# The "chain" model has whole servers, and the "roles" model only single-decree Paxos.
EXPLORE = ("explore", "--model", "chain", "--writes", "1")


def run(*arguments: object) -> tuple[int, str]:
    """Return the command's exit code, and its output on one line."""
    result = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    return result.exit_code, " ".join(result.output.split())


def test_a_users_messages_are_simulated_drawn_and_explained(tmp_path: Path) -> None:
    """``PreVoting`` sends the messages PreVote and Willing, which our trace tools do not know."""
    trace = tmp_path / "run.ndjson"
    moderate_faults = ("--faults", "rough")

    assert run(*SIMULATE, *moderate_faults, *PRE_VOTING, "--trace", trace)[0] == 0

    assert "Willing link " in run("diagram", trace)[1]
    assert run("conform", trace)[0] == 0
    reasons = {why[1] for why in explain(list(read_trace(trace))).why if why is not None}
    assert "PreVote is not a message of Paxos itself. It comes from a user's strategy." in reasons
    assert "The timer 'pre vote' belongs to a user's strategy." in reasons


def test_an_import_error_shows_only_the_users_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "unloadable.py").write_text("rates = {}\nrates['EUR']\n")
    monkeypatch.syspath_prepend(tmp_path)

    code, output = run(*SIMULATE, "--state-machine", "unloadable:Bank")

    assert (code, output.count("File ")) == (2, 1)
    assert 'unloadable.py", line 2' in output
    assert output.endswith("KeyError: 'EUR'")


def test_a_users_messages_are_explored() -> None:
    code, output = run(*EXPLORE, *PRE_VOTING)

    assert (code, "Complete: no invariant breaks" in output) == (0, True)


@dataclass(frozen=True)
class Height:
    """A user-defined message."""

    number: int


class SendsOversizedNumber(BaseReplicatedValue):
    """Sends a number that is too large for the wire."""

    @override
    def start_round(self) -> None:
        self.send(self.peers[0], Height(2**64))
        super().start_round()

    def receive_height(self, envelope: Envelope, message: Height) -> None:
        """Do nothing."""


@pytest.mark.parametrize("command", [SIMULATE, EXPLORE], ids=["simulate", "explore"])
def test_a_message_that_real_servers_cannot_send_fails_the_run(command: tuple[str, ...]) -> None:
    code, output = run(*command, "--with", f"{THIS_MODULE}:SendsOversizedNumber")

    assert code == 1
    assert "real servers cannot send this message: Height.number cannot hold" in output


class ProposesAsNonMember(BaseReplicatedValue):
    """Begins a round although it may not vote."""

    def timeout_hurry(self) -> None:
        """Handle the timer "hurry": become a non-member (stranger), and then propose anyway."""
        self.become_stranger()
        self.start_round()

    @override
    def start(self) -> None:
        super().start()
        self.set_timer(Timer("hurry"), 0.0)


def test_a_broken_precondition_names_the_line_of_the_call() -> None:
    code, output = run(*SIMULATE, "--with", f"{THIS_MODULE}:ProposesAsNonMember")

    assert code == 1
    assert "test_own_classes.py, line " in output
    assert "start_round() was called while may_propose() is false." in output


class Counter(StateMachine):
    """Counts up."""

    kind = "counter"
    forms: ClassVar = {"ADD": CommandForm(usage="ADD"), "GET": CommandForm(usage="GET", reads=True)}

    @override
    def initial(self) -> State:
        return 0

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        state += command == ("ADD",)
        return state, state


class NondeterministicCounter(Counter):
    """Depends on something besides its state."""

    calls: ClassVar = count()

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return next(self.calls), None


class WriteOnlyCounter(Counter):
    """Has no read."""

    forms: ClassVar = {"ADD": CommandForm(usage="ADD")}


@pytest.mark.parametrize(
    "options, code, message",
    [
        (("dictionary", "--swaps", "1"), 0, "on the state machine dictionary (SET k v1; CAS k s1)"),
        ((f"{THIS_MODULE}:Counter", "--reads", "1"), 0, "on the state machine counter (ADD; GET)"),
        ((f"{THIS_MODULE}:NondeterministicCounter",), 1, "I9 AppliedOnce is broken"),
        (
            (f"{THIS_MODULE}:Counter", "--swaps", "1"),
            2,
            "Only the built-in state machines have swaps",
        ),
        ((f"{THIS_MODULE}:WriteOnlyCounter", "--reads", "1"), 2, "use --reads 0"),
        (("dictionary", "--model", "roles"), 2, "--state-machine needs the chain model"),
    ],
)
def test_explore_takes_a_state_machine(options: tuple[str, ...], code: int, message: str) -> None:
    exit_code, output = run(*EXPLORE, "--state-machine", *options)

    assert (exit_code, message in output) == (code, True), output


@pytest.mark.parametrize("name", ["CounterByTen", "OnlyTheNewest"])
def test_a_later_machine_version_is_not_simulated_on_a_legacy_chain(name: str) -> None:
    """A legacy chain (``--inherited``) runs version 1, which differs or no longer exists."""
    state = f"{VERSIONS_MODULE}:{name}"
    campaign = CampaignPlan(seed=1, runs=100, pattern=RunPlan(seed=0, state=state))

    code, output = run(*SIMULATE, "--inherited", "--state-machine", state)

    assert (code, "runs version 1" in output) == (2, True)
    assert not any(campaign.plan_run(number).plan.inherited for number in range(campaign.runs))


def test_a_simulated_operator_needs_no_earlier_version_of_a_machine() -> None:
    """The operator (``--operations``) sends a write to check that a majority is available."""
    options = (
        "--operations",
        "--seconds",
        20,
        "--state-machine",
        f"{VERSIONS_MODULE}:OnlyTheNewest",
    )

    assert run("simulate", "--seed", 1, *options)[0] == 0
