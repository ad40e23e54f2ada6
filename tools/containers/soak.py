"""Random acts on Kubernetes. A restart would hide a leak, so app-0 is only ever paused."""

import time
from collections.abc import Iterator
from functools import partial
from random import Random

from tools.containers import faults
from tools.containers.acts import FAULT, NO_FAILED_CALL, ROLLOUT, Act
from tools.containers.kubernetes import Kubernetes
from tools.containers.parts import Part

ACTS_BETWEEN_REPORTS = 10


def soak(*, seconds: float, seed: int) -> Part[Kubernetes]:
    """Return a part that begins new acts for this many *seconds*."""
    return Part("soak", Kubernetes, _acts(seconds, Random(seed)))


def _acts(seconds: float, rng: Random) -> Iterator[Act[Kubernetes]]:
    memory = Act("memory", _report_memory, NO_FAILED_CALL)
    deadline, played = time.monotonic() + seconds, 0
    while time.monotonic() < deadline:
        if played % ACTS_BETWEEN_REPORTS == 0:
            yield memory
        yield _random_act(rng)
        played += 1
    yield memory


def _random_act(rng: Random) -> Act[Kubernetes]:
    victim = rng.choice(["app-1", "app-2"])
    acts: list[Act[Kubernetes]] = [
        Act("rollout", _roll_out_the_others, ROLLOUT),
        Act("scale", faults.scale, FAULT),
        Act("pause master", faults.pause, FAULT),
        Act(f"evict {victim}", partial(faults.evict, victim=victim), FAULT),
        Act(f"kill {victim}", partial(faults.kill, victim=victim), FAULT),
        Act(f"volume {victim}", partial(faults.lose_volume, victim=victim), FAULT),
        Act(f"dns {victim}", partial(faults.stop_dns, victim=victim), NO_FAILED_CALL),
    ]
    return rng.choice(acts)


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
