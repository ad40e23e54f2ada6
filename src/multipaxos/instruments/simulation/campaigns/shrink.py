"""
Shrinks a failing simulation run for as long as it still violates the same invariant.

Faults and requests are generated before the run, so removing one leaves the others unchanged. Each
attempt is a whole run, and the number of attempts is limited.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.delta_debugging import minimize
from multipaxos.instruments.simulation.nemesis.fault_plan import SWITCHABLE_FAULTS
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.workloads.schedule import Request

ATTEMPTS_MAX = 400
HALVINGS_MAX = 6
SERVERS_MIN = 3
"""With fewer servers, a majority is all of them, which hides most protocol bugs."""
PASSING_SAMPLES_MAX = 50
"""Random sampling of the requests stops after this many consecutive samples have passed."""
SAMPLED_REQUESTS_MIN = 3
"""Random sampling stops when no more than this many requests are left."""
DROP_KINDS_PROBABILITY = 0.8
"""The probability that a sample leaves out whole kinds of requests, where possible."""
RARE_REQUESTS_MAX = 5
"""A kind with at most this many requests, such as admin commands, is never left out as a whole."""


@dataclass
class Shrinker:
    """
    Searches for a smaller *plan* that still violates the invariant called *invariant_name*.

    It tries at most *attempts_max* runs. Before each run it calls *on_attempt*, passing the number
    of runs so far and the smallest failing plan so far.
    """

    plan: RunPlan
    invariant_name: str
    run_plan: Callable[[RunPlan], InvariantViolation | None]
    attempts_max: int = ATTEMPTS_MAX
    on_attempt: Callable[[int, RunPlan], None] = lambda _attempts, _plan: None
    attempts: int = 0

    def shrink(self) -> RunPlan:
        """Apply all reductions repeatedly, until none makes the plan smaller."""
        before = None
        while self.plan != before and self.attempts < self.attempts_max:
            before = self.plan
            if self.plan.has_redis_clients:
                self._leave_out_random_requests()
            self._reduce_duration()
            if self.plan.has_redis_clients:
                # With Redis clients, requests take most of a run's time, so remove requests before
                # trying the other reductions. Remove faults even earlier, because more requests can
                # then be removed.
                self._leave_out_faults()
                self._leave_out_requests()
            self._reduce_servers()
            self._disable_features()
            self._leave_out_faults()
            self._leave_out_requests()
        # A shorter run may have lost some of the requests that were kept before.
        numbers = tuple(request.number for request in self.plan.request_schedule())
        return replace(self.plan, kept_requests=self.plan.kept_requests and numbers)

    def _keep_if_failing(self, **changes: Any) -> bool:
        """Apply *changes* to the plan, and keep them if it still violates the same invariant."""
        candidate = replace(self.plan, **changes)
        if self.attempts >= self.attempts_max or candidate == self.plan:
            return False
        self.on_attempt(self.attempts, self.plan)
        self.attempts += 1
        try:
            violation = self.run_plan(candidate)
        except Exception:  # noqa: BLE001 - a user's protocol extension may crash in the smaller run
            return False
        if violation is None or violation.name != self.invariant_name:
            return False
        self.plan = candidate
        return True

    def _reduce_duration(self) -> None:
        """Find the shortest failing duration by bisection."""
        too_short = 0.0
        for _ in range(HALVINGS_MAX):
            seconds = round((too_short + self.plan.seconds) / 2, 1)
            if not self._keep_if_failing(seconds=seconds):
                too_short = seconds

    def _reduce_servers(self) -> None:
        while self.plan.servers > SERVERS_MIN:
            if not self._keep_if_failing(servers=self.plan.servers - 1):
                break

    def _disable_features(self) -> None:
        """
        Try to simplify the run in three ways.

        Switch off each kind of fault (such as message loss), start from a cluster that is already
        bootstrapped (``founded``), and use only one client.
        """
        for feature in SWITCHABLE_FAULTS:
            if feature not in self.plan.switched_off:
                disabled = (*self.plan.switched_off, feature)
                if self.plan.fault_plan() != self.plan.fault_plan().without(feature):
                    self._keep_if_failing(switched_off=disabled)
        self._keep_if_failing(founded=True)
        self._keep_if_failing(clients=1)

    def _leave_out_faults(self) -> None:
        numbers = tuple(fault.number for fault in self.plan.fault_schedule())
        # The simulated operator's steps, such as restoring a backup, are shrunk like faults.
        numbers += tuple(step.number for step in self.plan.step_schedule())
        minimize(numbers, lambda kept_numbers: self._keep_if_failing(kept_faults=kept_numbers))

    def _leave_out_random_requests(self) -> None:
        """
        Keep trying random selections of the requests, each at a slightly different request rate.

        A race between clients needs luck as well as the right requests, and leaving out any request
        changes the timing of the others. So a selection that passes once may still hold the cause.
        Another rate moves all requests by some milliseconds, and gives the race another chance.
        """
        rng = Random(self.attempts)
        rate = self.plan.rate
        passing_samples = 0
        requests = self.plan.request_schedule()
        while len(requests) > SAMPLED_REQUESTS_MIN and passing_samples < PASSING_SAMPLES_MAX:
            kept_numbers = tuple(request.number for request in _sample_requests(requests, rng))
            jittered_rate = rate * rng.uniform(0.98, 1)
            rounded_rate = float(f"{jittered_rate:.4g}")
            if self._keep_if_failing(kept_requests=kept_numbers, rate=rounded_rate):
                requests = self.plan.request_schedule()
                passing_samples = 0
            else:
                passing_samples += 1

    def _leave_out_requests(self) -> None:
        numbers = tuple(request.number for request in self.plan.request_schedule())
        minimize(numbers, lambda kept_numbers: self._keep_if_failing(kept_requests=kept_numbers))


def _sample_requests(requests: Sequence[Request], rng: Random) -> list[Request]:
    """
    Return some of the *requests*, picked at random.

    If there are many, whole kinds of them are left out, such as all pipelines. The requests that
    remain then give a race as many chances as before, in a much cheaper run.
    """
    counts = Counter(request.command[0] for request in requests)
    common = [kind for kind, count in counts.items() if count > RARE_REQUESTS_MAX]
    if len(common) > 1 and rng.random() < DROP_KINDS_PROBABILITY:
        left_out = rng.sample(common, max(1, len(common) * 2 // 3))
        return [request for request in requests if request.command[0] not in left_out]
    sample = rng.sample(requests, len(requests) * 2 // 3)
    return sorted(sample, key=lambda request: request.number)
