"""
Keeps ``multipaxos install`` from putting an empty cluster in place of the one that a set-up had.

A cluster keeps its *origin*, the first part of its chain's name, through every restore and
recovery. Servers that all start without data found a cluster with a new origin, and look healthy.
That is what follows a failed restore, so the set-up remembers its origin.
"""

from multipaxos.chain.succession import origin_of
from multipaxos.cli.alarms import names
from multipaxos.cli.deployment.folder import SetUp
from multipaxos.cli.deployment.hosts import EXIT_LOST_DATA, EXIT_NEVER_HAD_DATA, Hosts
from multipaxos.cli.entry import FailedError
from multipaxos.cli.statuses import Found, answered

WAY_OUT = "Restore a backup, and repeat this. To begin again without data, use --force."


def why_not_to_start(hosts: Hosts, found: Found) -> str:
    """Return a reason if the set-up has had a cluster, and no host has its data."""
    if any(status.get("chain") for status in answered(found).values()):
        return ""
    codes = {uid: hosts.update(uid, "--check", "--has-data") for uid in hosts.set_up.config.servers}
    empty = [uid for uid, code in codes.items() if code in (EXIT_NEVER_HAD_DATA, EXIT_LOST_DATA)]
    # The folder of release 0.9.0 has no origin, but its hosts know that they have run a server.
    had_cluster = hosts.set_up.origin or EXIT_LOST_DATA in codes.values()
    if not had_cluster or 0 in codes.values():
        return ""
    if not empty:
        return "no host has said whether it has data. Fix the cause above, and repeat this."
    return (
        "this set-up has had a cluster, but there is neither a state nor a backup on "
        f"{names(empty)}, so the servers could form an empty one. {WAY_OUT}"
    )


def refuse_empty_cluster(set_up: SetUp, found: Found) -> None:
    """Refuse to carry on with servers that have already formed an empty cluster."""
    if strangers := _founders_of_empty_cluster(set_up, found):
        raise FailedError(
            f"This set-up has had the cluster {set_up.origin}, but a new one has begun without "
            f"data on {names(strangers)}. {WAY_OUT}"
        )


def note_cluster(set_up: SetUp, found: Found, *, may_begin_again: bool) -> None:
    """Let *set_up* remember what its serving servers tell of their cluster."""
    strangers = [] if may_begin_again else _founders_of_empty_cluster(set_up, found)
    for uid, status in answered(found).items():
        if status["phase"] != "serving" or "given_up_for" in status or uid in strangers:
            continue
        origin = origin_of(status["chain"])
        set_up.note_origin(origin)
        peers = [member.get("peer") for member in status.get("members") or ()]
        if peers and all(peers):
            set_up.note_members(origin, peers)


def _founders_of_empty_cluster(set_up: SetUp, found: Found) -> list[str]:
    """Return the servers whose chain is not the set-up's, and did not begin with a backup."""
    chains = {uid: status.get("chain", "") for uid, status in answered(found).items()}
    return [
        uid
        for uid, chain in chains.items()
        if set_up.origin and chain and "." not in chain and origin_of(chain) != set_up.origin
    ]
