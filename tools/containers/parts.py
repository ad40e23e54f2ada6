"""The parts of the play. Each has an engine of its own, so they can run side by side."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

from tools.containers import faults, procedures
from tools.containers.acts import FAULT, NO_FAILED_CALL, OUTAGE, ROLLOUT, Act
from tools.containers.compose import Compose
from tools.containers.crawl import crawl
from tools.containers.deployment import Deployment
from tools.containers.django_project import DjangoProject
from tools.containers.kubernetes import Kubernetes
from tools.containers.standalone import ComposeServers, KubernetesServers

D = TypeVar("D", bound=Deployment)


@dataclass(frozen=True)
class Part(Generic[D]):
    """A new deployment, and the acts that are played on it."""

    name: str
    deployment: type[D]
    acts: Iterable[Act[D]]


PAGES = Act("pages", procedures.serve_pages, NO_FAILED_CALL)
SECRET = Act("secret", procedures.change_secret, ROLLOUT)
NIGHTLY = Act("nightly", procedures.restore_nightly_backup, OUTAGE)
FAULTS = [
    Act("kill", faults.kill, FAULT),
    Act("pause", faults.pause, FAULT),
    Act("volume", faults.lose_volume, FAULT),
]
PROCEDURES = [
    Act("voters", procedures.grow_and_shrink, FAULT),
    Act("release", procedures.change_release, ROLLOUT),
    Act("restore", procedures.restore, OUTAGE),
    Act("recover", procedures.recover, OUTAGE),
    Act("staging", procedures.copy_to_staging, OUTAGE),
    Act("crashes", procedures.restore_after_crashes, OUTAGE),
]

# The longest parts come first.
PARTS: list[Part[Any]] = [
    Part(
        "rollouts",
        Kubernetes,
        [Act("ten-rollouts", partial(faults.roll_out, times=10), ROLLOUT)],
    ),
    Part("procedures", Kubernetes, [NIGHTLY, *PROCEDURES]),
    Part(
        "faults",
        Kubernetes,
        [
            PAGES,
            Act("scale", faults.scale, FAULT),
            Act("undo", faults.undo_rollouts, FAULT),
            Act("evict", faults.evict, FAULT),
            *FAULTS,
            Act("dns", faults.stop_dns, NO_FAILED_CALL),
            SECRET,
        ],
    ),
    Part("compose", Compose, [PAGES, *FAULTS, SECRET, *PROCEDURES]),
    Part(
        "django",
        DjangoProject,
        [
            Act("use", DjangoProject.use, NO_FAILED_CALL),
            Act("release", procedures.change_release, NO_FAILED_CALL),
            Act("kill-each", DjangoProject.kill_each, NO_FAILED_CALL),
            Act("cache", crawl, NO_FAILED_CALL),
        ],
    ),
    Part(
        "servers-kubernetes",
        KubernetesServers,
        [
            Act("clients", KubernetesServers.use_clients, NO_FAILED_CALL),
            Act("change", KubernetesServers.change, NO_FAILED_CALL),
            Act("release", KubernetesServers.change_release, NO_FAILED_CALL),
            Act("restore", KubernetesServers.restore, OUTAGE),
        ],
    ),
    Part(
        "servers-compose",
        ComposeServers,
        [
            Act("replace-each", ComposeServers.replace_each, NO_FAILED_CALL),
            Act("replace-all", ComposeServers.replace_all, OUTAGE),
        ],
    ),
]
