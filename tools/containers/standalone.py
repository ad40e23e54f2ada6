"""
Container tests of standalone servers, as in packaging/container and docs/kubernetes.md.

A client container named "shop" runs a writer, which keeps incrementing a counter.
"""

import json
import shlex
import shutil
from pathlib import Path

from tools.containers.compose import Compose
from tools.containers.deployment import Deployment
from tools.containers.failure import ScenarioError, wait_until
from tools.containers.kubernetes import Kubernetes
from tools.containers.manual import commands
from typing_extensions import override

PAGE = "docs/kubernetes.md"
COMPOSE = "docker compose --file /source/packaging/container/compose.yaml"
COUNT_AT_THE_SIDECAR = """
import pathlib, socket
password = pathlib.Path("/etc/multipaxos/app.password").read_text().strip()
proxy = socket.create_connection(("localhost", 6379))
proxy.sendall(f"AUTH app {password}\\r\\nINCR visits\\r\\nQUIT\\r\\n".encode())
print(proxy.makefile().read().splitlines()[1])
"""


class ComposeServers(Deployment):
    """The shipped Compose file, with a writer at its published ports."""

    start_engine = Compose.start_engine
    describe = Compose.describe

    @override
    def deploy(self) -> None:
        self.run("cp -r /images/source /source")
        # This fills Docker's cache, so that the three services do not each do the same work.
        self.run(f"{COMPOSE} build a")
        for command in commands("docs/running.md", "In containers"):
            self.run(f"cd /source && {command}")
        self.run(
            "docker run --detach --network host --hostname shop "
            "--env SERVERS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 "
            "registry.example.org/hall:1.0 uvicorn --factory writer:as_a_client --host 0.0.0.0"
        )

    @override
    def writers(self) -> list[str]:
        return ["shop"]

    @override
    def wait_until_healthy(self) -> None:
        def serving() -> list[str]:
            status = json.loads(self.run("multipaxos status --json"))
            return [uid for uid, server in status.items() if server.get("phase") == "serving"]

        wait_until(lambda: serving() == ["A", "B", "C"], "all servers serve")

    def replace_each(self) -> None:
        """Replace one container at a time."""
        for service in "abc":
            self.run(f"{COMPOSE} up --wait --force-recreate {service}")
            self.wait_until_healthy()

    def replace_all(self) -> None:
        """Remove all containers, and start new ones on the same volumes."""
        self.run(f"{COMPOSE} down && {COMPOSE} up --wait")


class KubernetesServers(Deployment):
    """The manifests of ``multipaxos setup``, with a writer in another namespace."""

    start_engine = Kubernetes.start_engine
    describe = Kubernetes.describe

    @override
    def deploy(self) -> None:
        set_up, *install = commands(PAGE, "Kubernetes")
        built = self.run("ctr -n k8s.io images list --quiet | grep /multipaxos:1$").strip()
        image = set_up.partition("--image ")[2]
        self.run(f"ctr -n k8s.io images tag {built} {image} {image.replace(':', ':next-')}")
        self.run(set_up)
        # The file offers this line for clusters with fewer nodes than servers.
        self.sandbox.edit("main/kustomization.yaml", old="# - {op: remove", new="- {op: remove")
        for command in install:
            self.run(command)
        self.run("kubectl -n store rollout status statefulset/multipaxos")
        shutil.copy(Path(__file__).with_name("shop.yaml"), self.sandbox.home)
        self.run("kubectl apply --filename shop.yaml")
        for command in commands(PAGE, "Clients"):
            self.run(command)
        self.run("kubectl scale deployment/shop --replicas 1")

    @override
    def writers(self) -> list[str]:
        return ["shop"]

    @override
    def wait_until_healthy(self) -> None:
        self.run("kubectl -n store rollout status statefulset/multipaxos")
        self.run("kubectl rollout status deployment/shop")

    def use_clients(self) -> None:
        """Write through the sidecar, read that through the Service, and lower the quota."""
        written = self._count_visit()
        read = self._in_shop(
            "multipaxos get visits --via rediss://multipaxos-client.store.svc:7001 --user app "
            "--tls-ca-file /etc/multipaxos/ca.crt --password-file /etc/multipaxos/app.password"
        )
        if read != str(written):
            raise ScenarioError(f"the sidecar wrote {written}, and the Service read {read}")
        self._as_admin("multipaxos rules set quota_mib 512")

    def change(self) -> None:
        """Install a change that restarts the pods."""
        self.sandbox.edit("main/kustomization.yaml", old="cpu: 500m", new="cpu: 400m")
        self.run("multipaxos install ~/main")

    def change_release(self) -> None:
        """Follow docs/upgrading.md, with another tag of the same image."""
        self.sandbox.edit("main/kustomization.yaml", old='newTag: "', new='newTag: "next-')
        self.run("multipaxos install ~/main")
        self.wait_until_healthy()
        images = self.run("kubectl -n store get pods -o jsonpath={..spec.containers[0].image}")
        if {":next-" in image for image in images.split()} != {True}:
            raise ScenarioError(f"the pods run {images}")
        self._as_admin("multipaxos upgrade")
        self._as_admin("multipaxos upgrade finish")

    def restore(self) -> None:
        """Back up and restore, while the writer and the sidecar keep running."""
        back_up, restore = commands(PAGE, "Back up and restore")
        acknowledged = self.load.acknowledged()
        visits = self._count_visit()
        self.run(back_up)
        self._count_visit()
        self.sandbox.edit("main/cluster.toml", old="multipaxos/state", new="multipaxos/monday")
        self.run(restore)
        self.wait_until_healthy()
        self.load.verify_restore(self.writers(), acknowledged)
        if wait_until(self._count_visit, "the sidecar writes") != visits + 1:
            raise ScenarioError("the sidecar does not see the state of the backup")

    def _count_visit(self) -> int:
        reply = self._in_shop(f"python3 -c {shlex.quote(COUNT_AT_THE_SIDECAR)}")
        if not reply.startswith(":"):
            raise ScenarioError(f"the sidecar has replied {reply}")
        return int(reply[1:])

    def _as_admin(self, command: str) -> None:
        self.run(
            f"kubectl -n store exec -i multipaxos-0 -- {command} "
            "--user admin --password-file /dev/stdin <~/main/admin.password"
        )

    def _in_shop(self, command: str) -> str:
        return self.run(f"kubectl exec deployment/shop --container shop -- {command}").strip()
