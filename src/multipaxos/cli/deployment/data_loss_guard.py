"""
Keeps ``multipaxos install`` from replacing an existing cluster with an empty one.

A cluster keeps its *origin*, the first part of its chain id, through every restore from a backup
and every forced recovery. Servers that all start without data bootstrap a cluster with a new
origin, and look healthy. This happens after a failed restore, so the deployment folder records the
origin.
"""

from multipaxos.chain.successor_chains import origin_of
from multipaxos.cli.deployment.folder import Deployment
from multipaxos.cli.deployment.hosts import EXIT_LOST_DATA, EXIT_NEVER_HAD_DATA, Hosts
from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.health.alarms import format_names
from multipaxos.health.statuses import StatusResponses, successful_statuses

RESTORE_ADVICE = "Restore a backup, and repeat this. To begin again without data, use --force."


def why_not_to_start(hosts: Hosts, responses: StatusResponses) -> str:
    """Return a reason if the deployment has had a cluster, and no host has its data."""
    if any(status.chain for status in successful_statuses(responses).values()):
        return ""
    codes = {
        uid: hosts.run_installer(uid, "--check", "--has-data")
        for uid in hosts.deployment.config.servers
    }
    empty = [uid for uid, code in codes.items() if code in (EXIT_NEVER_HAD_DATA, EXIT_LOST_DATA)]
    # Release 0.9.0 recorded no origin, but its hosts record that they have run a server.
    had_cluster = hosts.deployment.origin or EXIT_LOST_DATA in codes.values()
    any_host_has_data = 0 in codes.values()
    if not had_cluster or any_host_has_data:
        return ""
    if not empty:
        return "no host has reported whether it has data. Fix the cause above, and repeat this."
    return (
        "this set-up has had a cluster, but there is neither a state nor a backup on "
        f"{format_names(empty)}, so the servers could form an empty one. {RESTORE_ADVICE}"
    )


def refuse_empty_cluster(deployment: Deployment, responses: StatusResponses) -> None:
    """Refuse to continue with servers that have already formed an empty cluster."""
    if empty_servers := _servers_of_empty_cluster(deployment, responses):
        raise CliFailureError(
            f"This set-up has had the cluster {deployment.origin}, but a new one has begun without "
            f"data on {format_names(empty_servers)}. {RESTORE_ADVICE}"
        )


def record_cluster(
    deployment: Deployment, responses: StatusResponses, *, allows_empty_cluster: bool
) -> None:
    """Record in *deployment* the origin and members that the current chain's servers report."""
    empty_servers = [] if allows_empty_cluster else _servers_of_empty_cluster(deployment, responses)
    for uid, status in successful_statuses(responses).items():
        is_superseded = bool(status.given_up_for)  # By a restored or recovered chain.
        if not status.is_serving or is_superseded or uid in empty_servers:
            continue
        origin = origin_of(status.chain)
        deployment.record_origin(origin)
        peer_addresses = [member.peer or "" for member in status.members or ()]
        if peer_addresses and all(peer_addresses):
            deployment.record_members(origin, peer_addresses)


def _servers_of_empty_cluster(deployment: Deployment, responses: StatusResponses) -> list[str]:
    """Return the servers whose chain has another origin, and did not begin with a backup."""
    uids = []
    for uid, status in successful_statuses(responses).items():
        chain = status.chain
        # The id of a restored or recovered chain contains a dot.
        began_empty = chain and "." not in chain
        if deployment.origin and began_empty and origin_of(chain) != deployment.origin:
            uids.append(uid)
    return uids
