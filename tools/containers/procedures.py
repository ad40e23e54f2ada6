"""The procedures of docs/operate.md, and what must be true after each."""

import json
import uuid

from tools.containers.deployment import JoinedDeployment
from tools.containers.failure import PlayError, wait_until


def serve_pages(replicas: JoinedDeployment) -> None:
    """Book one seat at each voter's application, and read its server's metrics and health."""
    for voter in replicas.voters:
        address, booking = replicas.load.address_of(voter), json.dumps({"who": voter})
        holder = json.loads(replicas.run(f"curl -fsS {address}:8000/seats/7F --json '{booking}'"))
        if holder != {"who": "app-0"}:
            raise PlayError(f"{voter} has sold the seat again, to {holder}")
        replicas.run(f"curl -fsS --fail-early {address}:9100/healthz {address}:9100/readyz")
        if replicas.metrics(voter).get("multipaxos_ready") != 1:
            raise PlayError(f"the metrics of {voter} do not show a ready server")

    def masters() -> float:
        return sum(replicas.metrics(voter)["multipaxos_is_master"] for voter in replicas.voters)

    wait_until(lambda: masters() == 1, "the metrics show one master")


def grow_and_shrink(replicas: JoinedDeployment) -> None:
    """Go from three voters to five, and back."""
    replicas.edit_file(services=5, listed=5)
    replicas.follow("Add voters")
    replicas.voter_count = 5
    replicas.settle()

    replicas.edit_file(services=5, listed=3)
    replicas.follow("Remove voters")
    replicas.voter_count = 3
    replicas.edit_file(services=3, listed=3)


def change_secret(replicas: JoinedDeployment) -> None:
    """Change the secret, after which no server may accept the old key."""

    def keys() -> set[str]:
        return {key for server in replicas.status() for key in server.get("cluster_keys", ())}

    old = keys()
    replicas.follow("Change the secret")
    replicas.settle()
    if keys() & old:
        raise PlayError("a server still accepts the old secret")


def change_release(replicas: JoinedDeployment) -> None:
    """Roll out another tag of the same image."""
    replicas.name_new_image()
    replicas.follow("Change the release")


def restore(replicas: JoinedDeployment) -> None:
    """Back up, make a mistake, and take the mistake back."""
    kept, mistake = replicas.load.acknowledged(), uuid.uuid4().hex
    replicas.follow("Back up")
    replicas.run_in("app-0", f"multipaxos set {mistake} made")
    replicas.follow("Restore a backup")
    replicas.load.audit_restore(replicas.writers(), kept)
    if mistake in replicas.run_in("app-0", f"multipaxos execute KEYS {mistake}"):
        raise PlayError("a write that came after the backup has survived the restore")


def copy_to_staging(replicas: JoinedDeployment) -> None:
    """Restore a copy into a new deployment, which has another secret."""
    kept = replicas.load.acknowledged()
    replicas.follow("Back up")
    replicas.destroy()
    replicas.deploy()
    for command in replicas.procedure("Restore a backup"):
        replicas.run(command.replace("multipaxos restore", "multipaxos restore --copy"))
    replicas.load.audit_restore(replicas.writers(), kept)
    replicas.settle()
    if not replicas.status()[0]["chain"].startswith("copy-"):
        raise PlayError("staging does not run a copy")


def recover(replicas: JoinedDeployment) -> None:
    """Lose two volumes, wait until status says so, and continue with the survivor."""
    kept = replicas.load.acknowledged()
    replicas.settle()  # By its end, the survivor has learned of those calls.
    replicas.lose_volumes("app-1", "app-2")
    wait_until(
        lambda: "waiting cannot help" in replicas.run_in("app-0", "multipaxos status 2>&1"),
        "status reports the loss",
    )
    replicas.follow("When two of three volumes are lost")
    replicas.load.audit_restore(replicas.writers(), kept)
