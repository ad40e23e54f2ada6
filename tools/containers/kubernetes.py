"""Deploys "hall", the example application of docs/deploy.md, on a single-node Kubernetes."""

import json

from tools.containers.deployment import JoinedDeployment
from tools.containers.failure import wait_until
from tools.containers.manual import DEPLOY, blocks, commands
from typing_extensions import override

MAINTENANCE = "Reach a volume without the program"
"""The heading in docs/deploy.md under which the maintenance pod is defined."""


class Kubernetes(JoinedDeployment):
    """A StatefulSet of three voters, in a namespace that admits only restricted pods."""

    kind = "kubernetes"
    start_engine = "/scripts/start-kubernetes.sh"
    describe = (
        "kubectl describe pods --all-namespaces; "
        "tail -n 100 /var/log/containers/* /var/lib/disks/*/multipaxos/server.log"
    )

    @override
    def deploy(self) -> None:
        (manifests,) = blocks(DEPLOY, "With Kubernetes", "yaml kubernetes")
        (self.sandbox.home / "hall.yaml").write_text(manifests, encoding="utf-8")
        (pod,) = blocks(DEPLOY, MAINTENANCE, "yaml pod")
        (self.sandbox.home / "maintenance.yaml").write_text(pod, encoding="utf-8")
        self.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        self.run_procedure("With Kubernetes")

    @override
    def writers(self) -> list[str]:
        replicas = int(self.run("kubectl get statefulset app --template '{{.spec.replicas}}'"))
        return [f"app-{number}" for number in range(replicas)]

    @override
    def wait_until_healthy(self) -> None:
        self.load.wait_for(self.writers())
        self.run("kubectl rollout status statefulset/app")
        super().wait_until_healthy()
        allowed = "kubectl get pdb hall --template '{{.status.disruptionsAllowed}}'"
        wait_until(lambda: self.run(allowed) == "1", "the budget allows an eviction")

    @override
    def run_in(self, replica: str, command: str) -> str:
        return self.run(f"kubectl exec {replica} -- {command}")

    @override
    def signal(self, replica: str, name: str) -> None:
        path = "{.status.containerStatuses[0].containerID}"
        container = self.run(f"kubectl get pod {replica} -o jsonpath='{path}'").rpartition("/")[2]
        self.run(f"ctr --namespace k8s.io tasks kill --all --signal SIG{name} {container}")

    @override
    def lose_volumes(self, *replicas: str) -> None:
        self.run(f"/scripts/add-volumes.sh {len(replicas)}")
        old_uids = {name: self.uid_of(name) for name in replicas}
        claims_and_pods = " ".join(f"pvc/data-{name} pod/{name}" for name in replicas)
        # kubectl's own wait can mistake a successor for the deleted object, and then never ends.
        self.run(f"kubectl delete --wait=false {claims_and_pods}")
        wait_until(
            lambda: all(self.uid_of(name) != uid for name, uid in old_uids.items()),
            "the pods are replaced",
        )

    @override
    def destroy(self) -> None:
        self.run("kubectl delete --filename hall.yaml && kubectl delete secret,pvc --all")

    @override
    def restart_with(self, variable: str, value: str) -> None:
        self.run(f"kubectl set env statefulset/app {variable}={value}")
        self.run("kubectl delete --wait=false pods --selector app=hall")

    @override
    def procedure(self, heading: str) -> list[str]:
        return [*map(self.with_function, super().procedure(heading))]

    def with_function(self, command: str) -> str:
        """Define the guide's shell function before *command*, which gets a new shell."""
        (definition,) = commands(DEPLOY, MAINTENANCE, self.kind)
        return f"{definition}\n{command}"

    def evict(self, pod: str) -> None:
        """Ask to evict *pod*, as a node's drain does. Raises ScenarioError if that is refused."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
        self.run(f"echo '{json.dumps(eviction)}' | kubectl create --raw {path} --filename -")

    def uid_of(self, pod: str) -> str:
        """Return the id that distinguishes *pod* from its successor of the same name."""
        return self.run(f"kubectl get pod {pod} -o jsonpath={{.metadata.uid}}")
