"""Every order of events: what the explorer finds, played on real servers."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from composable_paxos import PeerID
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.exploration.roles.bounds import SERVERS, RoleBounds
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.replay import RoleReplay
from multipaxos.instruments.exploration.roles.server import (
    Begin,
    Deliver,
    Event,
    Repeat,
    Restart,
    Sent,
)
from multipaxos.instruments.invariants.names import AGREEMENT, HARMS
from multipaxos.instruments.practice.exercise import Exercise, Orders
from multipaxos.instruments.practice.runs import Harm, broken_on
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.instruments.practice.yours import parts_of
from multipaxos.instruments.simulation.manual_network import NoSuchMessageError, way_of
from multipaxos.instruments.simulation.stage import BadCommandError, Stage


def play_orders(
    head: Sequence[str], orders: Orders, exercise: Exercise, solution: Solution
) -> tuple[Harm | None, int]:
    """
    Return the shortest run in which *solution* does harm, and its length.

    If there is none, return None and the number of events that were tried in every order. Two
    chosen values teach more than a rule broken on the way, so the search goes on for those.
    """
    roles, quorums = parts_of(exercise, solution)
    bounds = RoleBounds(servers=orders.servers, crashes=orders.crashes)
    model = partial(RolesModel, bounds, roles=roles, quorums_of=quorums)
    found = explore(model(), states_max=orders.states_max)
    if found.violation is None:
        # The deepest level is incomplete.
        return None, found.depth - (1 if found.complete else 2)
    worst = found
    with suppress(SolutionError):  # On the way there, the solution itself may fail.
        two_values = explore(model(checked=(AGREEMENT,)), states_max=orders.states_max)
        worst = found if two_values.violation is None else two_values
    harm = _play(head, orders, worst.path) or _told(orders, model(), worst)
    return harm, len(worst.path)


def _told(orders: Orders, model: RolesModel, found: Exploration[int, Event]) -> Harm:
    """
    Return the run as the explorer saw it, without a script.

    Real servers agree on links instead of letters, so a solution that inspects values may behave
    differently there.
    """
    story = RoleReplay(model, {})
    story.play(found.path)
    assert found.violation is not None, "only a run that does harm is told"
    return Harm(
        what=HARMS[found.violation.name], hint=orders.hint, commands=(), events=story.trace.events
    )


# -- on real servers -------------------------------------------------------------------------------


def _play(head: Sequence[str], orders: Orders, path: Sequence[Event]) -> Harm | None:
    stage = Stage(tolerant=True)
    commands = [f"servers {' '.join(SERVERS[: orders.servers])}", *head]
    for command in commands:
        stage.perform(command)
    try:
        for place, event in enumerate(path):
            for command in _commands(stage, event, path[place + 1 :]):
                stage.perform(command)
                commands.append(command)
    except (NoSuchMessageError, BadCommandError):
        return None  # The solution behaves differently on real servers than in the explorer.
    what = broken_on(stage)
    harm = Harm(what=what, hint=orders.hint, commands=commands, events=stage.events)
    return harm if what else None


def _commands(stage: Stage, event: Event, later: Sequence[Event]) -> list[str]:
    """Return the commands that perform *event* on *stage*; it may recur *later*."""
    match event:
        case Begin(server=uid, value=value):
            return [f"propose {uid} {value}"]
        case Repeat(server=uid):
            return [f"fire {uid} retransmit"]
        case Restart(server=uid):
            return [f"crash {uid}", f"restart {uid}"]
        case Deliver(server=uid, sent=sent):
            selector = _selector(stage, sent, uid)
            again = [f"duplicate {selector}"] if event in later else []
            return [*again, f"deliver {selector}"]
        case _:
            raise AssertionError(f"within one round there is no {event}")


def _selector(stage: Stage, sent: Sent, receiver: PeerID) -> str:
    """Return how a script names the message *sent* on its way to *receiver*."""
    wanted = f"{sent.sender}->{receiver} {type(sent.message).__name__}"
    alike = [each for each in stage.delivery.on_their_way() if way_of(each) == wanted]
    for envelope in alike:
        if getattr(envelope.message, "proposal_id", None) == sent.message.proposal_id:
            return wanted if envelope is alike[0] else f"#{stage.delivery.number(envelope)}"
    raise NoSuchMessageError(wanted)
