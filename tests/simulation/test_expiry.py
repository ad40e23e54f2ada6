"""Keys expire no earlier than the clocks allow: simulated clients take locks under faults."""

from collections import defaultdict
from dataclasses import dataclass, replace
from itertools import pairwise
from random import Random

import pytest
from typing_extensions import override

from multipaxos.chain.links import Chosen
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.workloads.schedule import Request

LOCKS = ("a", "b", "c")
TTL_SECONDS_MAX = 8.0


@dataclass(frozen=True, slots=True, kw_only=True)
class LockPlan(RunPlan):
    """A run whose clients only acquire locks, and never release them."""

    state: str = "dictionary"  # The key-value state machine.

    @override
    def request_schedule(self) -> tuple[Request, ...]:
        rng = Random(f"{self.seed}/locks")
        return tuple(
            replace(request, command=self._acquire_command(request.number, rng))
            for request in RunPlan.request_schedule(self)
        )

    def _acquire_command(self, number: int, rng: Random) -> tuple[str, ...]:
        milliseconds = str(rng.randint(1, int(TTL_SECONDS_MAX * 1000)))
        return ("SET", rng.choice(LOCKS), f"holder-{number}", "NX", "PX", milliseconds)


class LockRun(RandomRun):
    """Checks at the end that no lock ever had two holders."""

    acquisitions = 0
    """Stays 0 if the run ends early because of an undetected disk rollback."""

    @override
    def _check_results(self) -> None:
        fastest_rate = 1 + self.plan.clock_error
        holders_by_lock: defaultdict[str, list[tuple[int, float, float]]] = defaultdict(list)
        for call in self.cluster.calls.values():
            if isinstance(call.outcome, Chosen) and call.result is True and call.returned_at:
                _, lock, _, _, _, milliseconds = call.command
                held_until = call.called_at + int(milliseconds) / 1000 / fastest_rate
                holders_by_lock[lock].append((call.outcome.link, held_until, call.returned_at))
        self.acquisitions = sum(map(len, holders_by_lock.values()))
        for lock, holders in holders_by_lock.items():
            for (_, held_until, _), (_, _, acquired_at) in pairwise(sorted(holders)):
                assert acquired_at >= held_until, f"{lock} has two holders"


@pytest.mark.parametrize("master", [False, True])
def test_no_lock_has_two_holders(master: bool) -> None:
    acquisitions = 0
    for seed in range(1, 7):
        # *rate* is the rate of client requests, and *master* enables master elections.
        plan = LockPlan(
            seed=seed, master=master, rate=6, seconds=30, variety=seed if seed % 2 else None
        )
        run = LockRun(plan)
        run.play()
        acquisitions += run.acquisitions
    assert acquisitions > 50, "most locks were never free again"
