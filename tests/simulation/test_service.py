"""Redis clients at real servers and proxies. test_bugs_found.py plants the classic mistakes."""

import ast
import gc
import inspect
import os
import re
import subprocess
import sys
import weakref
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from math import inf
from pathlib import Path
from typing import Any

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.mistakes import Method, instead
from tests.simulation.test_focus import plan_of

from multipaxos.chain.links import Outcome, Unknown
from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.port.proposals import Proposals
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.campaigns.shrink import Shrinking
from multipaxos.instruments.simulation.nemesis.fault_plan import Gone
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.redis.substitution import original, substituted
from multipaxos.instruments.simulation.workloads.redis.thresholds import (
    LIMITS,
    THRESHOLDS,
    Limit,
    draw_thresholds,
)
from multipaxos.instruments.simulation.workloads.redis.visits import MIXES, WAYS, Visit
from multipaxos.machines.collections import tree
from multipaxos.machines.commands.waits import Want
from multipaxos.machines.execution import running
from multipaxos.machines.keyed import COMMANDS, KeyedMachine
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.proxy.feed import Feed
from multipaxos.proxy.session import ProxySession
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.serving import backups

pytestmark = pytest.mark.uncounted


def short(focus: str, seed: int, **changes: object) -> RunPlan:
    """Return a run of a second."""
    return plan_of(focus, seed, **{"seconds": 1.0, **changes})


def visits_of(seeds: range) -> list[Any]:
    """Return the visits of some runs."""
    return [visit for seed in seeds for visit in plan_of("service", seed).request_schedule()]


def test_every_declared_command_is_sent_in_every_way() -> None:
    """The workload names none of them, so a new one joins by being declared."""
    visits = visits_of(range(25))

    sent = {words[0].decode() for visit in visits for some in visit.rounds for words in some}

    assert COMMANDS.keys() - TABLE.keys() <= sent
    assert {visit.way for visit in visits} == WAYS.keys()
    assert {(one.is_proxied, one.database > 0, one.resp) for one in visits} == {
        (is_proxied, has_database, resp)
        for is_proxied in (False, True)
        for has_database in (False, True)
        for resp in (2, 3)
    }


def test_each_threshold_exists_and_gets_its_value_back() -> None:
    """A name that has moved would otherwise leave its rare path untried."""
    tight = {**THRESHOLDS, **{name: one for limit in LIMITS for name, one in limit.values.items()}}
    usual = {name: original(name) for name in tight}

    with substituted({name: values[0] for name, values in tight.items()}):
        assert all(original(name) != value for name, value in usual.items())

    assert {name: original(name) for name in tight} == usual


def test_no_threshold_is_the_default_of_an_argument() -> None:
    """Python binds a default when it imports the module, so a run could not lower it."""
    for path in THRESHOLDS:
        module, _, name = path.rpartition(".")
        tree = ast.parse(inspect.getsource(import_module(f"multipaxos.{module}")))
        signatures = [node for node in ast.walk(tree) if isinstance(node, ast.arguments)]
        defaults = [one for each in signatures for one in (*each.defaults, *each.kw_defaults)]

        assert name not in map(ast.unparse, filter(None, defaults))


def transcripts() -> str:
    """Play a run of each focus, and return what their clients have sent and got."""
    lines = []
    for seed, focus in enumerate(MIXES):
        run = RandomRun(short(focus, seed, master=seed % 3 > 0))
        assert run.play().answered > 50
        assert run.undecided is None
        assert run.redis is not None
        lines += run.redis.transcript()
    return ascii(lines)


def test_runs_pass_and_follow_from_their_seeds() -> None:
    """A server draws random names, keeps connections in a set, and reads the time of day."""
    program = "from tests.simulation.test_service import transcripts; print(transcripts())"

    elsewhere = subprocess.check_output(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONHASHSEED": "4711"},
        cwd=Path(__file__).parents[2],
        text=True,
    )

    assert transcripts() == elsewhere.strip()


@pytest.mark.parametrize("gone", [Gone.MUTE, Gone.DEAF, Gone.HALF_CUT])
def test_no_client_is_left_waiting_behind_a_one_way_cut(gone: Gone) -> None:
    """All that there was for them has arrived, and no element is lost."""
    plans = (short("waiting", seed) for seed in range(99))
    run = RandomRun(next(plan for plan in plans if plan.fault_plan().gone is gone))

    result = run.play()

    assert run.cluster.network.wires.blocked
    assert result.answered > 50


def stop_halfway(right: Method, machine: Any, kind: str, commands: Any, perform: Method) -> Any:
    """Perform only the first command of a transaction, but give the results of all."""

    def first(some: Any) -> Any:
        return [*perform(some[:1]), *[True] * len(some[1:])]

    return right(machine, kind, commands, first if kind == "TRANSACTION" else perform)


def lose_messages(right: Method, feed: Feed, outcome: Outcome) -> None:
    """Give up on the subscribers as soon as there are any."""
    right(feed, outcome if feed.after is None else Unknown(reason=""))


def without_deletions(right: Method, *arguments: Any) -> Any:
    """Report only the changes that leave a value."""
    return tuple((key, value) for key, value in right(*arguments) if value is not None)


def rename_last_entry(right: Method, *arguments: Any) -> Any:
    """Put the last entry of a part of a backup under another name."""
    part = right(*arguments)
    return part and [*part[:-1], (f"{part[-1][0]}!", part[-1][1])]


def at_once(right: Method, _link: int, *arguments: Any, **options: Any) -> Any:
    """Take a backup without waiting for the link that it must include."""
    return right(0, *arguments, **options)


def first_page_by_name(right: Method, bounds: list[Any], sought: Any, *lowest: int) -> Any:
    """Look for every name in the first page. The search by position stays right."""
    return 1 if isinstance(sought, str) else right(bounds, sought, *lowest)


def fail(*_: object) -> None:
    """Meet a bug."""
    raise ZeroDivisionError


MISTAKES: dict[str, tuple[Callable[[], Any], str, int, str]] = {
    "half a transaction": (
        instead(running, "pipeline_result", stop_halfway),
        "scripts",
        1,
        "I(9|11) ",
    ),
    "always the same page": (
        instead(tree, "bisect_right", first_page_by_name),
        "collections",
        11,
        "I(11|18) ",
    ),
    "nobody is served": (instead(Want, "served", lambda *_: 0), "waiting", 0, "I(11|15|17) "),
    "a proxy disconnects": (
        instead(
            ProxySession, "perform", lambda _, session, __: vars(session)["_connection"].abort()
        ),
        "proxy",
        2,
        "I18 .* is disconnected",
    ),
    "a watcher misses deletions": (
        instead(KeyedMachine, "differences", without_deletions),
        "scripts",
        18,
        "I16 .* has a wrong value",
    ),
    "a backup is not the state": (
        instead(backups, "_cut", rename_last_entry),
        "scripts",
        4,
        "I11 .* the backup of .* is not the state",
    ),
    "a backup does not wait for its link": (
        instead(backups, "_parts_after", at_once),
        "scripts",
        18,
        "I11 .* the backup of .* had learned link",
    ),
    "scripts are not cached": (
        instead(SourceCache, "remember", lambda *_: None),
        "scripts",
        12,
        "I18 .* NOSCRIPT",
    ),
    "every server calls itself the master": (
        instead(Node, "role", lambda right, node: replace(right(node), master=None)),
        "waiting",
        0,
        "I11 .* for ROLE",
    ),
    "a proxy drops its subscribers": (
        instead(Feed, "_answered", lose_messages),
        "proxy",
        0,
        "I18 .* has their messages",
    ),
}
"""How each is planted; a focus and a seed that show it; and what the judge then says."""


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_in_the_service_is_found(name: str) -> None:
    """The same run without the mistake passes."""
    planted, focus, first_seed, verdict = MISTAKES[name]
    plans = (short(focus, seed) for seed in range(first_seed, first_seed + 40))

    with planted():
        found = ((plan, RandomRun(plan).violation()) for plan in plans)
        plan, violation = next(each for each in found if each[1] is not None)

    assert re.match(verdict, str(violation))
    assert RandomRun(plan).violation() is None


def test_a_read_that_finds_the_wrong_page_by_position_ends() -> None:
    """Otherwise it would read that page for ever, and the run would never end."""
    planted = instead(tree, "bisect_right", lambda *_: 1)

    with planted(), pytest.raises(AssertionError, match="the leaf has no record"):
        RandomRun(short("collections", 11)).violation()


def test_an_internal_error_fails_the_run() -> None:
    """A real server would contain it, and so hide it."""
    with instead(Proposals, "submit_pipeline", fail)(), pytest.raises(ZeroDivisionError):
        RandomRun(short("service", 0)).play()


def test_a_failing_run_shrinks_to_a_few_calls() -> None:
    """They are shown with their replies."""
    plan = short("scripts", 1, faults="calm", seconds=0.5)

    with MISTAKES["half a transaction"][0]():
        violation = RandomRun(plan).violation()
        assert violation is not None
        smallest = Shrinking(
            plan, violation.name, lambda one: RandomRun(one).violation()
        ).smallest()
        run = RandomRun(smallest)
        run.violation()

    assert len(smallest.request_schedule()) <= 2
    assert run.redis is not None
    assert any(re.search("client-.*(MULTI|EVAL).* -> ", line) for line in run.redis.transcript())


def test_a_blocking_read_in_newer_syntax_may_time_out_before_an_upgrade(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The proxy waits for data before it asks the state machine, which would refuse the syntax."""
    plans = (short("service", seed, faults="calm") for seed in range(99))
    plan = next(one for one in plans if one.first_version is not None)
    monkeypatch.setattr(RunPlan, "first_version", 7)  # Plans draw only the latest versions.
    requests = (
        b"XGROUP CREATE x g $ MKSTREAM",
        b"XGROUP CREATECONSUMER x g c",
        b"XREADGROUP BLOCK 300 GROUP g c STREAMS x >",
    )
    visit = Visit(
        number=1,
        at=0.5,
        command=("wait",),
        patience_seconds=inf,
        rounds=tuple((tuple(one.split()),) for one in requests),
        is_proxied=True,
    )

    with instead(RunPlan, "request_schedule", lambda *_: (visit,))():
        run = RandomRun(plan)
        run.play()

    assert run.redis is not None
    assert any(re.search("XREADGROUP.* -> nil", line) for line in run.redis.transcript())


def test_a_binary_read_before_the_founding_is_found_in_its_link() -> None:
    """The link holds it in an older form, so it was taken for a read that a server made alone."""
    plan = RunPlan(seed=1, servers=2, state="dictionary", focus="service", faults="none", seconds=1)
    visit = Visit(
        number=1,
        at=0.0,
        command=("alone",),
        patience_seconds=inf,
        rounds=(((b"ZRANK", b"z", b"\xff\x00"),),),
    )

    with instead(RunPlan, "request_schedule", lambda *_: (visit,))():
        assert RandomRun(plan).violation() is None


def test_a_write_before_the_founding_is_found_without_its_limit() -> None:
    """The first release did not know the limit on values, so the server leaves it out."""
    seed = next(one for one in range(99) if any(map(is_on_values, draw_thresholds(one)[1])))
    plan = RunPlan(
        seed=seed, servers=2, state="dictionary", focus="service", faults="none", seconds=1
    )
    visit = Visit(
        number=1,
        at=0.0,
        command=("alone",),
        patience_seconds=inf,
        rounds=(((b"ZDIFFSTORE", b"z", b"1", b"y"),),),
    )

    with instead(RunPlan, "request_schedule", lambda *_: (visit,))():
        assert RandomRun(plan).violation() is None


def is_on_values(limit: Limit) -> bool:
    """Tell whether *limit* lowers the size of values."""
    return limit.value_bytes_max < VALUE_LIMIT_DEFAULT


def test_a_finished_run_is_not_kept_in_memory() -> None:
    """A campaign would otherwise grow by megabytes with each run."""
    run = RandomRun(short("service", 0, seconds=0.1))
    run.play()
    cluster = weakref.ref(run.cluster)

    del run
    gc.collect()

    assert cluster() is None


def test_a_transcript_shows_the_faults_and_marks_the_wrong_reply() -> None:
    """Calls that use other keys are left out."""
    planted, focus, seed, _ = MISTAKES["scripts are not cached"]
    with planted():
        runs = (RandomRun(short(focus, each)) for each in range(seed, seed + 40))
        run, violation = next(one for one in ((run, run.violation()) for run in runs) if one[1])
    assert run.redis is not None
    run.nemesis.note("a last one")

    lines = run.redis.transcript(violation)

    assert any("NOSCRIPT" in line and line.endswith("<- here") for line in lines)
    assert any(line.endswith("fault: a last one") for line in lines)
    assert lines[-1].startswith("Left out: ")


def test_lost_replies_can_be_switched_off() -> None:
    """So a failing run can be shrunk. A calm run has none."""
    assert "lost replies" in str(plan_of("proxy", 1).fault_plan().describe())
    for change in ({"switched_off": ("lost-replies",)}, {"faults": "calm"}):
        assert not plan_of("proxy", 1, **change).fault_plan().lost_replies


def test_campaigns_have_redis_clients_unless_an_option_prevents_it() -> None:
    """Without a way to the master, their requests would wait for ever."""
    campaign = CampaignPlan(seed=1, runs=60)
    plans = [run.plan for run in all_runs(campaign) if run.plan.has_redis_clients]

    assert {plan.faults for plan in plans} == {"calm", "rough", "cruel"}
    assert {plan.master for plan in plans} == {False, True}
    assert {plan.first_version is None for plan in plans} == {False, True}
    for change in ({"inherited": True}, {"spares": 1}, {"master": True, "without": ("detours",)}):
        assert not replace(plans[0], **change).has_redis_clients
    with_bug = replace(campaign, pattern=RunPlan(seed=0, bug="own-value"))
    for other in (with_bug, replace(campaign, has_service=False)):
        assert not any(run.plan.has_redis_clients for run in all_runs(other))


def test_other_machines_and_chains_get_the_usual_clients() -> None:
    """The user may name a register, or a chain of the first release."""
    for change in ({"state": "register"}, {"inherited": True}):
        run = RandomRun(short("collections", 1, seconds=0.3, **change))

        assert run.play().answered
        assert run.redis is None
