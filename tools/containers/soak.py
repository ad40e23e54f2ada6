"""A soak test with random faults on Kubernetes. app-0 never restarts, so that leaks show there."""

import time
from collections.abc import Iterator
from functools import partial
from random import Random

from tools.containers import faults
from tools.containers.kubernetes import Kubernetes
from tools.containers.scenarios import FAULT_LIMITS, NO_FAILED_CALL, ROLLOUT, Scenario
from tools.containers.suites import Suite

SCENARIOS_BETWEEN_REPORTS = 10


def soak(*, seconds: float, seed: int) -> Suite[Kubernetes]:
    """Return a suite that keeps starting random scenarios for *seconds*."""
    return Suite("soak", Kubernetes, _scenarios(seconds, Random(seed)))


def _scenarios(seconds: float, rng: Random) -> Iterator[Scenario[Kubernetes]]:
    memory = Scenario("memory", _report_memory, NO_FAILED_CALL)
    deadline = time.monotonic() + seconds
    count = 0
    while time.monotonic() < deadline:
        if count % SCENARIOS_BETWEEN_REPORTS == 0:
            yield memory
        yield _random_scenario(rng)
        count += 1
    yield memory


def _random_scenario(rng: Random) -> Scenario[Kubernetes]:
    victim = rng.choice(["app-1", "app-2"])
    scenarios: list[Scenario[Kubernetes]] = [
        Scenario("rollout", _roll_out_the_others, ROLLOUT),
        Scenario("scale", faults.scale, FAULT_LIMITS),
        Scenario("pause master", faults.pause, FAULT_LIMITS),
        Scenario(f"evict {victim}", partial(faults.evict, victim=victim), FAULT_LIMITS),
        Scenario(f"kill {victim}", partial(faults.kill, victim=victim), FAULT_LIMITS),
        Scenario(f"volume {victim}", partial(faults.lose_volume, victim=victim), FAULT_LIMITS),
        Scenario(f"dns {victim}", partial(faults.stop_dns, victim=victim), NO_FAILED_CALL),
    ]
    return rng.choice(scenarios)


def _roll_out_the_others(pods: Kubernetes) -> None:
    patch = "spec: {updateStrategy: {rollingUpdate: {partition: 1}}}"
    pods.run(f"kubectl patch statefulset app --patch '{patch}'")
    faults.roll_out(pods)


def _report_memory(pods: Kubernetes) -> None:
    for voter in pods.voters:
        metrics = pods.metrics(voter)
        print(
            f"  the server of {voter} has {metrics['process_resident_memory_bytes'] / 1e6:.1f} MB "
            f"and {metrics['process_open_fds']:.0f} open files, "
            f"{time.time() - metrics['process_start_time_seconds']:.0f} s after its start",
            flush=True,
        )
