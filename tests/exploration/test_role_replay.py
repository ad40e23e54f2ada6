"""The model checker's counterexamples for single-decree Paxos are converted into valid traces."""

from collections import Counter

import pytest
from tests.exploration.counterexamples import case_for_bug, find_counterexample

from multipaxos.instruments.bugs import BUGS, Bug
from multipaxos.instruments.bugs.bug import Model
from multipaxos.instruments.exploration.roles.model import RolesModel
from multipaxos.instruments.exploration.roles.replay import RoleReplay
from multipaxos.instruments.exploration.roles.server import Deliver, Propose
from multipaxos.instruments.invariants.names import AGREEMENT
from multipaxos.trace import check_trace

SMALL_ROLE_BUGS = [
    bug
    for bug in BUGS.values()
    if bug.model is Model.ROLES and all(example.states < 100_000 for example in bug.shortest)
]


@pytest.mark.parametrize("bug", SMALL_ROLE_BUGS, ids=lambda bug: bug.name)
def test_a_replay_follows_a_bug_to_the_second_chosen_value(bug: Bug) -> None:
    case = case_for_bug(bug.name)
    result = find_counterexample(bug.name)

    assert result.violation is not None
    explored = [example.breaks for example in bug.shortest]
    assert result.violation.name == (AGREEMENT if AGREEMENT in explored else bug.breaks[0])
    violations = case.violations_on_path(result)
    assert {broken.violation.name for broken in violations} & set(bug.breaks)
    assert violations[-1].step == len(result.path)
    events = list(check_trace(case.build_trace(result)))

    assert events[0].fields["engine"] == "exploration"
    times = [event.seconds for event in events]
    assert times == sorted(times)
    assert times[-1] >= len(result.path) - 1
    sent = {event.fields["id"] for event in events if event.kind == "sent"}
    assert {e.fields["id"] for e in events if e.kind in ("delivered", "duplicated")} <= sent


def test_a_second_delivery_is_a_duplicate() -> None:
    model = RolesModel()
    replay = RoleReplay(model, {})
    replay.replay([Propose("A", "x")])
    (prepare,) = (sent for (_, receiver), sent in replay.sent.items() if receiver == "B")

    replay.replay([Deliver("B", prepare), Deliver("B", prepare)])

    kinds = Counter(event.kind for event in replay.trace.events)
    assert kinds["duplicated"] == 1
    assert kinds["delivered"] == 2
    assert len({e.fields["id"] for e in replay.trace.events if e.kind == "delivered"}) == 1


def test_a_save_is_traced_before_the_message_that_reveals_it() -> None:
    replay = RoleReplay(RolesModel(), {})

    replay.replay([Propose("A", "x")])

    assert [event.kind for event in replay.trace.events if event.server == "A"] == [
        "started",
        "called",
        "saved",
        "promised",
        "sent",
        "sent",
    ]
