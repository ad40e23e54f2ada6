"""
Simulated runs in which Redis clients use the real code of the service: servers and the proxy.

test_bugs_found.py covers the classic Paxos bugs.
"""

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
from tests.simulation.injected_bugs import Method, method_patcher
from tests.simulation.test_fault_profiles import plan_with_profile

from multipaxos.chain.links import Outcome, Unknown
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.instruments.invariants.patching import patch_globals, resolve_path
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.campaigns.shrink import Shrinker
from multipaxos.instruments.simulation.nemesis.fault_plan import PermanentFailure
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.workloads.redis.client_operations import (
    OPERATION_WEIGHTS,
    WORKLOAD_PROFILES,
    ClientOperation,
)
from multipaxos.instruments.simulation.workloads.redis.thresholds import (
    LIMITS,
    THRESHOLDS,
    Limit,
    choose_thresholds,
)
from multipaxos.machines.collections import tree
from multipaxos.machines.commands.waits import WakeCondition
from multipaxos.machines.execution import running
from multipaxos.machines.keyed_machine import COMMANDS, KeyedMachine
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.proxy.pubsub_feed import PubSubFeed
from multipaxos.proxy.session import ProxyClientSession
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.serving import backups

pytestmark = pytest.mark.no_coverage


def short_plan(profile: str, seed: int, **changes: object) -> RunPlan:
    """Return the plan of a one-second run with the fault profile *profile*."""
    return plan_with_profile(profile, seed, **{"seconds": 1.0, **changes})


def generate_operations(seeds: range) -> list[Any]:
    return [
        operation
        for seed in seeds
        for operation in plan_with_profile("service", seed).request_schedule()
    ]


def test_the_workload_covers_every_command_and_operation_kind() -> None:
    """The workload is generated from the command declarations, so it includes new commands."""
    operations = generate_operations(range(25))

    sent = {
        command[0].decode()
        for operation in operations
        for batch in operation.pipelines
        for command in batch
    }

    assert COMMANDS.keys() - COMMAND_TABLE.keys() <= sent
    assert {operation.kind for operation in operations} == OPERATION_WEIGHTS.keys()
    assert {(op.is_proxied, op.database > 0, op.resp) for op in operations} == {
        (is_proxied, has_database, resp)
        for is_proxied in (False, True)
        for has_database in (False, True)
        for resp in (2, 3)
    }


def test_each_threshold_can_be_patched_and_is_restored() -> None:
    """If a constant has moved, its rare code path would silently go untested."""
    lowered = {
        **THRESHOLDS,
        **{name: choices for limit in LIMITS for name, choices in limit.values.items()},
    }
    defaults = {name: resolve_path(name) for name in lowered}

    with patch_globals({name: values[0] for name, values in lowered.items()}):
        assert all(resolve_path(name) != value for name, value in defaults.items())

    assert {name: resolve_path(name) for name in lowered} == defaults


def test_no_threshold_is_the_default_of_an_argument() -> None:
    """Python binds a default when it imports the module, so a run could not lower it."""
    for path in THRESHOLDS:
        module, _, name = path.rpartition(".")
        tree = ast.parse(inspect.getsource(import_module(f"multipaxos.{module}")))
        signatures = [node for node in ast.walk(tree) if isinstance(node, ast.arguments)]
        defaults = [
            default
            for signature in signatures
            for default in (*signature.defaults, *signature.kw_defaults)
        ]

        assert name not in map(ast.unparse, filter(None, defaults))


def transcripts() -> str:
    """Run each workload profile, and return the clients' requests and replies."""
    lines = []
    for seed, profile in enumerate(WORKLOAD_PROFILES):
        run = RandomRun(short_plan(profile, seed, master=seed % 3 > 0))
        assert run.play().answered > 50
        assert run.undecided is None  # The linearizability check did not give up.
        assert run.redis is not None
        lines += run.redis.transcript()
    return ascii(lines)


@pytest.mark.release
def test_runs_pass_and_are_deterministic_across_processes() -> None:
    """A server generates random ids, keeps connections in a set, and reads the wall clock."""
    program = "from tests.simulation.test_service import transcripts; print(transcripts())"

    subprocess_output = subprocess.check_output(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONHASHSEED": "4711"},
        cwd=Path(__file__).parents[2],
        text=True,
    )

    assert transcripts() == subprocess_output.strip()


@pytest.mark.parametrize(
    "failure",
    [
        PermanentFailure.CANNOT_SEND,
        PermanentFailure.CANNOT_RECEIVE,
        PermanentFailure.PARTLY_CUT_OFF,
    ],
)
def test_no_client_stays_blocked_behind_a_one_way_partition(failure: PermanentFailure) -> None:
    plans = (short_plan("waiting", seed) for seed in range(99))
    run = RandomRun(next(plan for plan in plans if plan.fault_plan().permanent_failure is failure))

    result = run.play()

    assert run.cluster.network.wires.blocked
    assert result.answered > 50


def apply_first_command_only(
    original: Method, machine: Any, kind: str, commands: Any, perform: Method
) -> Any:
    """Perform only the first command of a transaction, but give the results of all."""

    def first(batch: Any) -> Any:
        return [*perform(batch[:1]), *[True] * len(batch[1:])]

    return original(machine, kind, commands, first if kind == "TRANSACTION" else perform)


def lose_messages(original: Method, feed: PubSubFeed, outcome: Outcome) -> None:
    """Give up on the subscribers as soon as there are any."""
    original(feed, outcome if feed.fetched_link is None else Unknown(reason=""))


def without_deletions(original: Method, *arguments: Any) -> Any:
    """Report only the changes that leave a value."""
    return tuple((key, value) for key, value in original(*arguments) if value is not None)


def rename_last_entry(original: Method, *arguments: Any) -> Any:
    """Change the key of the last entry in a backup chunk."""
    chunk = original(*arguments)
    if not chunk:
        return chunk
    last_entry = chunk[-1]
    return [*chunk[:-1], (f"{last_entry[0]}!", last_entry[1])]


def back_up_without_waiting(original: Method, _link: int, *arguments: Any, **options: Any) -> Any:
    """Take a backup without waiting for the link that it must include."""
    return original(0, *arguments, **options)


def first_page_by_name(original: Method, separators: list[Any], sought: Any, *lowest: int) -> Any:
    """Look up every sort key in the B-tree's first page. Lookups by position stay correct."""
    return 1 if isinstance(sought, str) else original(separators, sought, *lowest)


def raise_internal_error(*_: object) -> None:
    raise ZeroDivisionError


INJECTED_BUGS: dict[str, tuple[Callable[[], Any], str, int, str]] = {
    "half a transaction": (
        method_patcher(running, "run_pipeline", apply_first_command_only),
        "scripts",
        1,
        "I(9|11) ",
    ),
    "always the same page": (
        method_patcher(tree, "bisect_right", first_page_by_name),
        "collections",
        11,
        "I(11|18) ",
    ),
    "nobody is served": (
        method_patcher(WakeCondition, "satisfiable_clients", lambda *_: 0),
        "waiting",
        0,
        "I(11|15|17) ",
    ),
    "a proxy disconnects": (
        method_patcher(
            ProxyClientSession,
            "perform",
            lambda _, session, __: vars(session)["_connection"].abort(),
        ),
        "proxy",
        2,
        "I18 .* is disconnected",
    ),
    "a watcher misses deletions": (
        method_patcher(KeyedMachine, "differences", without_deletions),
        "scripts",
        18,
        "I16 .* has a wrong value",
    ),
    "a backup is not the state": (
        method_patcher(backups, "_take_chunk", rename_last_entry),
        "scripts",
        4,
        "I11 .* the backup of .* is not the state",
    ),
    "a backup does not wait for its link": (
        method_patcher(backups, "_chunks_after_link", back_up_without_waiting),
        "scripts",
        1,
        "I11 .* the backup of .* had learned link",
    ),
    "scripts are not cached": (
        method_patcher(SourceCache, "add_compiled", lambda *_: None),
        "scripts",
        12,
        "I18 .* NOSCRIPT",
    ),
    "every server calls itself the master": (
        method_patcher(Node, "role", lambda original, node: replace(original(node), master=None)),
        "waiting",
        0,
        "I11 .* for ROLE",
    ),
    "a proxy drops its subscribers": (
        method_patcher(PubSubFeed, "_on_outcome", lose_messages),
        "proxy",
        0,
        "I18 .* has their messages",
    ),
}
"""For each bug: its patcher, a fault profile, the first seed to try, and the expected violation."""


@pytest.mark.release
@pytest.mark.parametrize("name", INJECTED_BUGS)
def test_a_bug_injected_into_the_service_is_found(name: str) -> None:
    inject_bug, profile, first_seed, expected_pattern = INJECTED_BUGS[name]
    plans = (short_plan(profile, seed) for seed in range(first_seed, first_seed + 40))

    with inject_bug():
        results = ((plan, RandomRun(plan).violation()) for plan in plans)
        plan, violation = next(result for result in results if result[1] is not None)

    assert re.match(expected_pattern, str(violation))
    assert RandomRun(plan).violation() is None


def test_a_read_that_finds_the_wrong_page_by_position_ends() -> None:
    inject_bug = method_patcher(tree, "bisect_right", lambda *_: 1)

    with inject_bug(), pytest.raises(AssertionError, match="the leaf has no record"):
        RandomRun(short_plan("collections", 3)).violation()


def test_an_internal_error_fails_the_run() -> None:
    """A real server would catch the exception, which would hide the bug."""
    with (
        method_patcher(RequestSubmitter, "submit_pipeline", raise_internal_error)(),
        pytest.raises(ZeroDivisionError),
    ):
        RandomRun(short_plan("service", 0)).play()


@pytest.mark.release
def test_a_failing_run_shrinks_to_a_few_calls() -> None:
    plan = short_plan("scripts", 2, faults="calm", seconds=0.5)

    with INJECTED_BUGS["half a transaction"][0]():
        violation = RandomRun(plan).violation()
        assert violation is not None
        smallest = Shrinker(
            plan, violation.name, lambda candidate: RandomRun(candidate).violation()
        ).shrink()
        run = RandomRun(smallest)
        run.violation()

    assert len(smallest.request_schedule()) <= 2
    assert run.redis is not None
    assert any(re.search("client-.*(MULTI|EVAL).* -> ", line) for line in run.redis.transcript())


def test_the_checker_recognizes_a_binary_read_sent_before_bootstrap() -> None:
    """The link holds the read in an older encoding, so it could be mistaken for a local read."""
    plan = RunPlan(seed=1, servers=2, state="dictionary", focus="service", faults="none", seconds=1)
    operation = ClientOperation(
        number=1,
        at=0.0,
        command=("alone",),  # The kind of operation: a single command.
        timeout_seconds=inf,
        pipelines=(((b"ZRANK", b"z", b"\xff\x00"),),),
    )

    with method_patcher(RunPlan, "request_schedule", lambda *_: (operation,))():
        assert RandomRun(plan).violation() is None


def test_the_checker_recognizes_a_write_sent_before_bootstrap_without_a_size_limit() -> None:
    """The first release had no limit on value sizes, so the server omits it from the command."""
    seed = next(
        number for number in range(99) if any(map(lowers_value_size, choose_thresholds(number)[1]))
    )
    plan = RunPlan(
        seed=seed, servers=2, state="dictionary", focus="service", faults="none", seconds=1
    )
    operation = ClientOperation(
        number=1,
        at=0.0,
        command=("alone",),
        timeout_seconds=inf,
        pipelines=(((b"ZDIFFSTORE", b"z", b"1", b"y"),),),
    )

    with method_patcher(RunPlan, "request_schedule", lambda *_: (operation,))():
        assert RandomRun(plan).violation() is None


def lowers_value_size(limit: Limit) -> bool:
    return limit.value_bytes_max < VALUE_LIMIT_DEFAULT


def test_a_finished_run_is_not_kept_in_memory() -> None:
    """A campaign would otherwise grow by megabytes with each run."""
    run = RandomRun(short_plan("service", 0, seconds=0.1))
    run.play()
    cluster = weakref.ref(run.cluster)

    del run
    gc.collect()

    assert cluster() is None


def test_a_transcript_shows_the_faults_and_marks_the_wrong_reply() -> None:
    inject_bug, profile, seed, _ = INJECTED_BUGS["scripts are not cached"]
    with inject_bug():
        runs = (RandomRun(short_plan(profile, run_seed)) for run_seed in range(seed, seed + 40))
        results = ((run, run.violation()) for run in runs)
        run, violation = next(result for result in results if result[1])
    assert run.redis is not None
    run.nemesis.log_fault("a last one")

    lines = run.redis.transcript(violation)

    assert any("NOSCRIPT" in line and line.endswith("<- here") for line in lines)
    assert any(line.endswith("fault: a last one") for line in lines)
    assert lines[-1].startswith("Left out: ")


def test_lost_replies_can_be_switched_off() -> None:
    assert "lost replies" in str(plan_with_profile("proxy", 1).fault_plan().describe())
    for change in ({"switched_off": ("lost-replies",)}, {"faults": "calm"}):
        assert not plan_with_profile("proxy", 1, **change).fault_plan().lost_reply_probability


def test_campaigns_have_redis_clients_unless_an_option_prevents_it() -> None:
    campaign = CampaignPlan(seed=1, runs=60)
    plans = [run.plan for run in all_runs(campaign) if run.plan.has_redis_clients]

    assert {plan.faults for plan in plans} == {"calm", "rough", "cruel"}
    assert {plan.master for plan in plans} == {False, True}
    # Spare servers join and leave at random. "detours" forwards writes to the master via peers.
    for change in ({"inherited": True}, {"spares": 1}, {"master": True, "without": ("detours",)}):
        assert not replace(plans[0], **change).has_redis_clients
    paxos_bug_template = RunPlan(seed=0, bug="own-value")  # Proposers ignore accepted values.
    with_bug = replace(campaign, pattern=paxos_bug_template)
    for other in (with_bug, replace(campaign, has_service=False)):
        assert not any(run.plan.has_redis_clients for run in all_runs(other))


def test_other_machines_and_chains_get_the_usual_clients() -> None:
    for change in ({"state": "register"}, {"inherited": True}):
        run = RandomRun(short_plan("collections", 1, seconds=0.3, **change))

        assert run.play().answered
        assert run.redis is None
