"""
The container test suites. Each has its own Docker or Kubernetes, so they can run in parallel.

A scenario's last argument is its goal: ROLLOUT and FAULT_LIMITS allow a short stall but no failed
call, NO_FAILED_CALL allows any stall, and OUTAGE_LIMITS only requires that the data survives.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

from tools.containers import django_outages, faults, procedures
from tools.containers.compose import Compose
from tools.containers.crawl import crawl
from tools.containers.deployment import Deployment
from tools.containers.django_project import DjangoProject
from tools.containers.kubernetes import Kubernetes
from tools.containers.scenarios import (
    FAULT_LIMITS,
    NO_FAILED_CALL,
    OUTAGE_LIMITS,
    ROLLOUT,
    Scenario,
)
from tools.containers.standalone import ComposeServers, KubernetesServers

D = TypeVar("D", bound=Deployment)


@dataclass(frozen=True)
class Suite(Generic[D]):
    """A new deployment, and the scenarios that run on it."""

    name: str
    deployment: type[D]
    scenarios: Iterable[Scenario[D]]


PAGES = Scenario("pages", procedures.serve_pages, NO_FAILED_CALL)
SECRET = Scenario("secret", procedures.change_secret, ROLLOUT)
NIGHTLY = Scenario("nightly", procedures.restore_nightly_backup, OUTAGE_LIMITS)
FAULTS = [
    Scenario("kill", faults.kill, FAULT_LIMITS),
    Scenario("pause", faults.pause, FAULT_LIMITS),
    Scenario("volume", faults.lose_volume, FAULT_LIMITS),
]
VOTERS = Scenario("voters", procedures.grow_and_shrink, FAULT_LIMITS)
ROLLOUTS = Scenario("five-rollouts", partial(faults.roll_out, times=5), ROLLOUT)
PROCEDURES = [
    Scenario("release", procedures.change_release, ROLLOUT),
    Scenario("restore", procedures.restore, OUTAGE_LIMITS),
    Scenario("recover", procedures.recover, OUTAGE_LIMITS),
    Scenario("staging", procedures.copy_to_staging, OUTAGE_LIMITS),
    Scenario("crashes", procedures.restore_after_crashes, OUTAGE_LIMITS),
]

SUITES: list[Suite[Any]] = [
    Suite("rollouts", Kubernetes, [ROLLOUTS]),
    Suite("voters", Kubernetes, [NIGHTLY, VOTERS]),
    Suite("procedures", Kubernetes, PROCEDURES),
    Suite(
        "faults",
        Kubernetes,
        [
            PAGES,
            Scenario("scale", faults.scale, FAULT_LIMITS),
            Scenario("undo", faults.undo_rollouts, FAULT_LIMITS),
            Scenario("evict", faults.evict, FAULT_LIMITS),
            *FAULTS,
            Scenario("dns", faults.stop_dns, NO_FAILED_CALL),
            SECRET,
        ],
    ),
    Suite("compose", Compose, [PAGES, *FAULTS, SECRET, VOTERS, *PROCEDURES]),
    Suite(
        "django",
        DjangoProject,
        [
            Scenario("use", DjangoProject.smoke_test, NO_FAILED_CALL),
            Scenario("release", procedures.change_release, NO_FAILED_CALL),
            Scenario("kill-each", DjangoProject.kill_each, NO_FAILED_CALL),
            Scenario("cold-start", django_outages.start_cold, OUTAGE_LIMITS),
            Scenario("cache", crawl, NO_FAILED_CALL),
            Scenario("outage", django_outages.lose_majority, OUTAGE_LIMITS),
        ],
    ),
    Suite(
        "servers-kubernetes",
        KubernetesServers,
        [
            Scenario("clients", KubernetesServers.use_clients, NO_FAILED_CALL),
            Scenario("change", KubernetesServers.change, NO_FAILED_CALL),
            Scenario("release", KubernetesServers.change_release, NO_FAILED_CALL),
            Scenario("restore", KubernetesServers.restore, OUTAGE_LIMITS),
        ],
    ),
    Suite(
        "servers-compose",
        ComposeServers,
        [
            Scenario("replace-each", ComposeServers.replace_each, NO_FAILED_CALL),
            Scenario("replace-all", ComposeServers.replace_all, OUTAGE_LIMITS),
        ],
    ),
]
