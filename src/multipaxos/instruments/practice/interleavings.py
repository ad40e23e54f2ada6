"""
Model-check a student's solution in every order of events.

The argument *attack*, an ``Orders``, bounds the search: the numbers of servers, crashes and states.

A counterexample is replayed on a ``Stage``, a scripted cluster that runs the real server code.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from composable_paxos import PeerID
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.exploration.roles.bounds import SERVER_NAMES, RoleBounds
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.replay import RoleReplay
from multipaxos.instruments.exploration.roles.server import (
    Deliver,
    Event,
    Propose,
    Restart,
    Retransmit,
    SentMessage,
)
from multipaxos.instruments.invariants.names import AGREEMENT, CONSEQUENCES
from multipaxos.instruments.practice.exercise import Exercise, Orders
from multipaxos.instruments.practice.scripted_attacks import FailingRun, describe_last_violation
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.instruments.practice.yours import make_roles_and_quorums
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError, describe_envelope
from multipaxos.instruments.simulation.stage import BadCommandError, Stage


def explore_interleavings(
    setup_lines: Sequence[str], attack: Orders, exercise: Exercise, solution: Solution
) -> tuple[FailingRun | None, int]:
    """
    Return the shortest run in which *solution* violates an invariant, and its length.

    If there is none, return None and the number of events that were tried in every order. Two
    chosen values teach more than a rule broken on the way, so the search goes on for those.
    """
    roles, quorums = make_roles_and_quorums(exercise, solution)
    bounds = RoleBounds(servers=attack.servers, crashes=attack.crashes)
    model = partial(RolesModel, bounds, roles=roles, quorums_of=quorums)
    result = explore(model(), states_max=attack.states_max)
    if result.violation is None:
        # The deepest level is incomplete.
        incomplete_levels = 1 if result.complete else 2
        return None, result.depth - incomplete_levels
    worst = result
    with suppress(SolutionError):  # On the way there, the solution itself may fail.
        two_values = explore(model(checked=(AGREEMENT,)), states_max=attack.states_max)
        if two_values.violation is not None:
            worst = two_values
    failing_run = _replay_on_servers(setup_lines, attack, worst.path)
    if failing_run is None:
        failing_run = _failing_run_from_model(attack, model(), worst)
    return failing_run, len(worst.path)


def _failing_run_from_model(
    attack: Orders, model: RolesModel, result: Exploration[int, Event]
) -> FailingRun:
    """
    Return the model checker's own run, without a script.

    The model's values are single letters, whereas real servers agree on links. So a solution that
    inspects values may behave differently there.
    """
    replay = RoleReplay(model, {})
    replay.replay(result.path)
    assert result.violation is not None, "only a run with a violation is reported"
    return FailingRun(
        description=CONSEQUENCES[result.violation.name],
        hint=attack.hint,
        commands=(),
        events=replay.trace.events,
    )


# -- on real servers -------------------------------------------------------------------------------


def _replay_on_servers(
    setup_lines: Sequence[str], attack: Orders, path: Sequence[Event]
) -> FailingRun | None:
    stage = Stage(tolerant=True)  # Record violations instead of raising them.
    commands = [f"servers {' '.join(SERVER_NAMES[: attack.servers])}", *setup_lines]
    for command in commands:
        stage.perform(command)
    try:
        for index, event in enumerate(path):
            for command in _event_to_commands(stage, event, path[index + 1 :]):
                stage.perform(command)
                commands.append(command)
    except (NoSuchMessageError, BadCommandError):
        return None  # The solution behaves differently on real servers than in the model.
    description = describe_last_violation(stage)
    failing_run = FailingRun(
        description=description, hint=attack.hint, commands=commands, events=stage.events
    )
    return failing_run if description else None


def _event_to_commands(stage: Stage, event: Event, later_events: Sequence[Event]) -> list[str]:
    """Return the script commands for *event*. Duplicate a message that *later_events* redeliver."""
    match event:
        case Propose(server=uid, value=value):
            return [f"propose {uid} {value}"]
        case Retransmit(server=uid):
            return [f"fire {uid} retransmit"]
        case Restart(server=uid):
            return [f"crash {uid}", f"restart {uid}"]
        case Deliver(server=uid, sent=sent):
            selector = _message_selector(stage, sent, uid)
            duplication = [f"duplicate {selector}"] if event in later_events else []
            return [*duplication, f"deliver {selector}"]
        case _:
            raise AssertionError(f"within one round there is no {event}")


def _message_selector(stage: Stage, sent: SentMessage, receiver: PeerID) -> str:
    """Return how a script names the message *sent* on its way to *receiver*."""
    selector = f"{sent.sender}->{receiver} {type(sent.message).__name__}"
    matching = [
        candidate
        for candidate in stage.delivery.undelivered()
        if describe_envelope(candidate) == selector
    ]
    for envelope in matching:
        if getattr(envelope.message, "proposal_id", None) == sent.message.proposal_id:
            return selector if envelope is matching[0] else f"#{stage.delivery.number(envelope)}"
    raise NoSuchMessageError(selector)
