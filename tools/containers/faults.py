"""The routine faults that the container tests inject. The default victim is the master."""

import time

from tools.containers.deployment import JoinedDeployment
from tools.containers.failure import ScenarioError, wait_until
from tools.containers.kubernetes import Kubernetes
from tools.containers.manual import DEPLOY, commands

PAUSE_SECONDS = 15
DNS_DOWN_SECONDS = 60


def roll_out(pods: Kubernetes, times: int = 1) -> None:
    """Restart all pods. Each rollout begins as soon as the previous one is reported complete."""
    for _ in range(times):
        pods.run("kubectl rollout restart statefulset/app")
        pods.run("kubectl rollout status statefulset/app")


def undo_rollouts(pods: Kubernetes) -> None:
    """Undo a rollout that is stuck at its first pod, and one that is stuck at its second."""
    _roll_out_until(pods, "app-2")
    pods.run("kubectl rollout undo statefulset/app")
    pods.wait_until_healthy()

    _roll_out_until(pods, "app-1")
    for command in commands(DEPLOY, "Undo a rollout", pods.kind):
        pods.run(command)


def _roll_out_until(pods: Kubernetes, victim: str) -> None:
    pods.run(f"kubectl set env statefulset/app CRASH_HOST={victim}")
    wait_until(lambda: "on this host" in pods.run(f"kubectl logs {victim}"), f"{victim} crashes")


def scale(pods: Kubernetes) -> None:
    """Add two replicas that are only clients, let them write, and take them away again."""
    pods.run("kubectl scale statefulset/app --replicas 5")
    pods.wait_until_healthy()
    pods.run("kubectl scale statefulset/app --replicas 3")
    pods.run("kubectl wait --for=delete --timeout=5m pod/app-3 pod/app-4")


def evict(pods: Kubernetes, victim: str = "") -> None:
    """Evict a voter, and check that Kubernetes refuses to evict a second one meanwhile."""
    victim = victim or pods.master()
    second = max({*pods.voters} - {victim})
    uid = pods.uid_of(victim)
    pods.evict(victim)
    try:
        pods.evict(second)
    except ScenarioError as error:
        if "disruption budget" not in str(error):
            raise
    else:
        raise ScenarioError(f"Kubernetes has evicted {second} together with {victim}")
    wait_until(lambda: pods.uid_of(victim) != uid, f"{victim} is replaced")


def kill(replicas: JoinedDeployment, victim: str = "") -> None:
    """Kill all processes of a voter, and leave the restart to the engine."""
    replicas.signal(victim or replicas.master(), "KILL")


def pause(replicas: JoinedDeployment, victim: str = "") -> None:
    """Freeze a voter for longer than the client timeout. Its connections stay open."""
    victim = victim or replicas.master()
    replicas.paused.add(victim)
    replicas.signal(victim, "STOP")
    time.sleep(PAUSE_SECONDS)
    replicas.signal(victim, "CONT")


def lose_volume(replicas: JoinedDeployment, victim: str = "") -> None:
    """Restart a voter on an empty volume."""
    replicas.lose_volumes(victim or replicas.master())


def stop_dns(pods: Kubernetes, victim: str = "") -> None:
    """Delete a voter's pod while DNS answers nothing, so that each lookup runs into its timeout."""
    victim = victim or pods.master()
    pods.run("kill -STOP $(cat /run/coredns.pid)")
    pods.run(f"kubectl delete pod {victim} --wait=false")
    time.sleep(DNS_DOWN_SECONDS)
    pods.run("kill -CONT $(cat /run/coredns.pid)")
