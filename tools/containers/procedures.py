"""
Container tests that run the procedures of docs/operate.md, and check their results.

The application is "hall", the manual's seat-booking example. Its replicas write throughout, and
``load`` records these writes. A procedure is named by its heading in the manual.
"""

import json
import re
import uuid

from tools.containers.deployment import JoinedDeployment
from tools.containers.failure import ScenarioError, wait_until
from tools.containers.kubernetes import Kubernetes
from tools.containers.manual import OPERATIONS_GUIDE, blocks

NIGHTLY = "Every night, with Kubernetes"
NIGHTLY_FILE = r"[\d-]+T\d+\.backup"


def serve_pages(replicas: JoinedDeployment) -> None:
    """Book one seat at each voter's application, and read its server's metrics and health."""
    for voter in replicas.voters:
        address = replicas.load.address_of(voter)
        booking = json.dumps({"who": voter})
        holder = json.loads(replicas.run(f"curl -fsS {address}:8000/seats/7F --json '{booking}'"))
        if holder != {"who": "app-0"}:
            raise ScenarioError(f"{voter} has sold the seat again, to {holder}")
        replicas.run(f"curl -fsS --fail-early {address}:9100/healthz {address}:9100/readyz")
        if replicas.metrics(voter).get("multipaxos_ready") != 1:
            raise ScenarioError(f"the metrics of {voter} do not show a ready server")

    def masters() -> float:
        return sum(replicas.metrics(voter)["multipaxos_is_master"] for voter in replicas.voters)

    wait_until(lambda: masters() == 1, "the metrics show one master")


def grow_and_shrink(replicas: JoinedDeployment) -> None:
    """Go from three voters to five, and back."""
    replicas.edit_file(services=5, listed=5)
    replicas.run_procedure("Add voters")
    replicas.voter_count = 5
    replicas.wait_until_healthy()

    replicas.edit_file(services=5, listed=3)
    replicas.run_procedure("Remove voters")
    replicas.voter_count = 3
    replicas.edit_file(services=3, listed=3)


def change_secret(replicas: JoinedDeployment) -> None:
    """Change the secret, after which no server may accept the old key."""

    def keys() -> set[str]:
        return {key for server in replicas.status() for key in server.get("cluster_keys", ())}

    old = keys()
    replicas.run_procedure("Change the secret")
    replicas.wait_until_healthy()
    if keys() & old:
        raise ScenarioError("a server still accepts the old secret")


def change_release(replicas: JoinedDeployment) -> None:
    """Roll out another tag of the same image."""
    replicas.set_new_image_tag()
    replicas.run_procedure("Change the release")


def restore(replicas: JoinedDeployment) -> None:
    """Back up, make an unwanted write, and undo it by restoring the backup."""
    acknowledged = replicas.load.acknowledged()
    mistake = uuid.uuid4().hex
    replicas.run_procedure("Back up")
    replicas.run_in("app-0", f"multipaxos set {mistake} made")
    replicas.run_procedure("Restore a backup")
    replicas.load.verify_restore(replicas.writers(), acknowledged)
    if mistake in replicas.run_in("app-0", f"multipaxos execute KEYS {mistake}"):
        raise ScenarioError("a write that came after the backup has survived the restore")


def restore_after_crashes(replicas: JoinedDeployment) -> None:
    """Restore for a program that needs its store at import, and crashes on the present data."""
    acknowledged = replicas.load.acknowledged()
    replicas.run_procedure("Back up")
    replicas.run_in("app-0", "multipaxos set corrupt yes")
    replicas.restart_with("CRASH_KEY", "corrupt")
    logs = f"({replicas.describe}) 2>&1 | grep 'cannot start with this data'"
    wait_until(lambda: replicas.run(logs), "the program crashes")
    replicas.run_procedure("Restore a backup")
    replicas.load.verify_restore(replicas.writers(), acknowledged)


def restore_nightly_backup(pods: Kubernetes) -> None:
    """Let the CronJob fail and succeed on a volume with too many backups, and restore its file."""

    def in_backups(command: str) -> list[str]:
        shell_line = f"with_volume hall-backups sh -c 'cd /data && {command}'"
        return pods.run(pods.with_function(shell_line)).split()

    def run_job(name: str) -> list[str]:
        pods.run(f"kubectl create job {name} --from cronjob/hall-backup")
        pods.run(f"kubectl wait --for=condition=Complete --timeout=5m job/{name}")
        return re.findall(NIGHTLY_FILE, pods.run(list_backups))

    (manifests,) = blocks(OPERATIONS_GUIDE, NIGHTLY, "yaml cronjob")
    (pods.sandbox.home / "backup.yaml").write_text(manifests, encoding="utf-8")
    install, list_backups, fetch = pods.procedure(NIGHTLY)
    pods.run(install)
    older = " ".join(f"2020-01-0{day}T023000.backup" for day in range(1, 9))
    (first,) = in_backups("ls *.backup")
    before = in_backups(f"for name in {older}; do cp {first} $name; done && ls *.backup")

    pods.run(
        "kubectl create job damaged --from cronjob/hall-backup --dry-run=client --output json | "
        "sed 's/multipaxos inspect/truncate --size=-9 unverified; &/' | kubectl create --filename -"
    )
    pods.run("kubectl wait --for=jsonpath={.status.failed} --timeout=5m job/damaged")
    pods.run("kubectl logs job/damaged; kubectl delete job damaged --cascade=foreground")
    if in_backups("ls *.backup") != before:
        raise ScenarioError("a job with a damaged backup has changed the good backups")

    acknowledged = pods.load.acknowledged()
    after = run_job("second")
    if after[:-1] != before[-6:]:
        raise ScenarioError(f"these are not the last seven backups: {after}")

    pods.run_in("app-0", "multipaxos set next-day made")
    pods.run(re.sub(NIGHTLY_FILE, after[-1], fetch))
    pods.run_procedure("Restore a backup")
    pods.load.verify_restore(pods.writers(), acknowledged)
    if "next-day" in pods.run_in("app-0", "multipaxos execute KEYS next-day"):
        raise ScenarioError("a write that came after the backup has survived the restore")
    pods.run("kubectl delete --filename backup.yaml")


def copy_to_staging(replicas: JoinedDeployment) -> None:
    """Restore a copy into a new deployment, which has another secret."""
    acknowledged = replicas.load.acknowledged()
    replicas.run_procedure("Back up")
    replicas.destroy()
    replicas.deploy()
    for command in replicas.procedure("Restore a backup"):
        replicas.run(command.replace("multipaxos restore", "multipaxos restore --copy"))
    replicas.load.verify_restore(replicas.writers(), acknowledged)
    replicas.wait_until_healthy()
    if not replicas.status()[0]["chain"].startswith("copy-"):
        raise ScenarioError("staging does not run a copy")


def recover(replicas: JoinedDeployment) -> None:
    """Lose two volumes, wait until status says so, and continue with the survivor."""
    acknowledged = replicas.load.acknowledged()
    replicas.wait_until_healthy()  # Gives the survivor time to learn the acknowledged writes.
    replicas.lose_volumes("app-1", "app-2")
    wait_until(
        lambda: "waiting cannot help" in replicas.run_in("app-0", "multipaxos status 2>&1"),
        "status reports the loss",
    )
    replicas.run_procedure("When two of three volumes are lost")
    replicas.load.verify_restore(replicas.writers(), acknowledged)
