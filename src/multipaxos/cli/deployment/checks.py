"""The checks that ``multipaxos install`` runs before and after it changes a host."""

import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

from multipaxos.cli.deployment.folder import Deployment
from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.client import ClientError
from multipaxos.configuration.advice import TOO_OLD_RELEASES, shell_quote
from multipaxos.configuration.cluster_key import fingerprints_of, read_keys
from multipaxos.health.alarms import (
    format_names,
    outdated_users_file_warning,
    peers_in_contact_with,
)
from multipaxos.health.statuses import (
    StatusResponses,
    newest_status,
    successful_statuses,
    voters_and_quorums,
)
from multipaxos.machines import MACHINES
from multipaxos.machines.version_gates import OLDEST_SERVED_VERSION
from multipaxos.server_status import ServerStatus
from multipaxos.trace import printable

MACHINE_VERSIONS = {
    (0, 1): 1,
    (0, 2): 2,
    (0, 3): 3,
    (0, 4): 4,
    (0, 5): 6,
    (0, 6): 7,
    (0, 7): 8,
    (0, 8): 9,
    (0, 9): 10,
    (0, 10): 11,
    (0, 11): 11,
    (0, 12): 11,
    (0, 13): 11,
    (0, 14): 11,
    (0, 15): 11,
    (0, 16): 11,
}
"""The newest version of the built-in state machines in each release."""
POLL_SECONDS = 1.0
FAILING_ALARMS = ("MultipaxosServerMissing", "MultipaxosFilesRefused")
"""The alarms that mean that a server's installation has failed."""


# ------------------------------------------------------------------------------------------- before


def refuse_unknown_keys(deployment: Deployment, responses: StatusResponses) -> None:
    """Refuse a file of encryption keys that would cut a host off from the serving servers."""
    path = deployment.config.cluster_key_file
    if path is None or path.parent != deployment.folder:
        return
    statuses = successful_statuses(responses).values()
    serving = [status for status in statuses if status.is_serving]
    used = {name for status in serving for name in status.cluster_keys}
    if used and used.isdisjoint(fingerprints_of(read_keys(path))):
        raise CliFailureError(
            f"{path} has none of the keys that the servers use, so this may be an old copy of the "
            "set-up. Change a key with 'multipaxos keygen --next'; --force installs it anyway."
        )


def check_release(wheel: str, responses: StatusResponses) -> bool:
    """Refuse a *wheel* that is too old for the chain. Return whether it is known to be usable."""
    release = re.match(r"multipaxos-(\d+)\.(\d+)", wheel)
    if release is None:
        return False
    major, minor = map(int, release.groups())
    wheel_version = MACHINE_VERSIONS.get((major, minor))
    statuses = [status for status in successful_statuses(responses).values() if status.rules]
    if not (wheel_version and statuses):
        return False
    # The version of a user-defined state machine does not depend on the wheel.
    chain_version = _built_in_version(statuses) or 0
    if wheel_version < chain_version:
        raise CliFailureError(
            f"Nothing was changed: {wheel} cannot read the cluster's state. "
            f"It has version {wheel_version} of the state machine, "
            f"and the chain has switched to version {chain_version} for good. Give "
            "'multipaxos setup' a newer --wheel, or restore a backup from before the switch."
        )
    return True


def listed_members(deployment: Deployment, responses: StatusResponses) -> tuple[str, ...]:
    """Return the servers of *deployment* that are members; all if the members are unknown."""
    members = _member_uids(responses)
    return tuple(uid for uid in deployment.config.servers if not members or uid in members)


def refuse_unlisted_members(deployment: Deployment, responses: StatusResponses) -> None:
    """Refuse a deployment that lacks a member, which would then miss new keys and certificates."""
    for uid in _member_uids(responses):
        if uid not in deployment.config.servers:
            setup = f"multipaxos setup {shell_quote(deployment.folder)} {uid}=HOST"
            raise CliFailureError(
                f"The set-up lacks the member {uid}. Use its newest copy, or run '{setup}'."
            )


def why_unsafe_to_stop(uid: str, responses: StatusResponses) -> str | None:
    """Return why the server *uid* must not stop now; None if it may."""
    statuses = successful_statuses(responses)
    if not statuses:
        return f"no server can be queried ({responses[uid]}); --force restarts it anyway"
    if why := _why_no_rolling_upgrade(statuses):
        return why
    voters, quorums = voters_and_quorums(statuses.values())
    serving = {name for name, status in statuses.items() if status.is_serving}
    others = [name for name in voters if name != uid]
    missing = [name for name in others if name not in serving]
    is_idle = uid not in voters or uid in statuses.keys() - serving
    # If no voter is missing, as in a single-server cluster, waiting would not make it any safer.
    if is_idle or not missing or quorums.can_decide([*serving.intersection(others)]):
        return None
    names = format_names(missing)
    return f"without it and {names}, nothing could be decided; --force restarts it anyway"


def _why_no_rolling_upgrade(statuses: Mapping[str, ServerStatus]) -> str | None:
    """Return why a server of this release would not serve beside the servers with *statuses*."""
    old_servers = [uid for uid, status in statuses.items() if status.is_too_old]
    if old_servers:
        return (
            f"{TOO_OLD_RELEASES}, which runs at {format_names(old_servers)}, cannot be "
            "upgraded one server at a time. Stop all servers, repeat this command, and then run "
            "'multipaxos upgrade finish'"
        )
    version = _built_in_version(statuses.values())
    if version is not None and version < OLDEST_SERVED_VERSION:
        return (
            f"the chain is still at version {version}, which this release does not serve. First "
            "run 'multipaxos upgrade finish'"
        )
    return None


def _built_in_version(statuses: Iterable[ServerStatus]) -> int | None:
    """Return the chain's version of a built-in state machine; None if there is none."""
    # "state" is the kind of state machine.
    built_in = [status for status in statuses if status.rules and status.state in MACHINES]
    return max((status.chain_version for status in built_in), default=None)


def _member_uids(responses: StatusResponses) -> list[str]:
    statuses = successful_statuses(responses).values()
    with_members = [status for status in statuses if status.members]
    if not with_members:
        return []
    return newest_status(with_members).member_uids


# -------------------------------------------------------------------------------------------- after


def why_unhealthy(uid: str, responses: StatusResponses) -> str | None:
    """Return why the server *uid* is not serving; None if it is, or only waits to be added."""
    status = responses[uid]
    members = _member_uids(responses)
    if isinstance(status, ClientError):
        if peers_in_contact_with(uid, responses):
            return None
        return f"cannot be asked: {printable(str(status))}"
    # A restore from a backup, or a forced recovery after quorum loss, has replaced its chain.
    if status.given_up_for:
        message = f"keeps a chain that was given up for {status.given_up_for}"
        return printable(message + (status.advice or ""))
    if members and uid not in members:
        return None
    problems = [message for name, message in status.alarms.items() if name in FAILING_ALARMS]
    if not status.is_serving:
        problems.append(f"does not serve ({status.phase})")
    if problems:
        return printable(problems[0])
    return outdated_users_file_warning(status) or None


def wait_until_healthy(
    uids: Sequence[str],
    fetch_statuses: Callable[[], StatusResponses],
    *,
    wait_seconds: float,
    steady_seconds: float,
) -> dict[str, str]:
    """
    Wait until the servers *uids* are healthy, and check that they stay so for *steady_seconds*.

    Return the problem of each server that fails the check.
    """
    deadline = time.monotonic() + wait_seconds
    unhealthy = _unhealthy_servers(uids, fetch_statuses())
    while unhealthy and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        unhealthy = _unhealthy_servers(uids, fetch_statuses())
    if unhealthy:
        return unhealthy
    deadline = time.monotonic() + steady_seconds
    while True:
        time.sleep(POLL_SECONDS)
        unhealthy = _unhealthy_servers(uids, fetch_statuses())
        if unhealthy or time.monotonic() >= deadline:
            return {uid: f"did not stay up: it {why}" for uid, why in unhealthy.items()}


def _unhealthy_servers(uids: Sequence[str], responses: StatusResponses) -> dict[str, str]:
    problems = {uid: why_unhealthy(uid, responses) for uid in uids}
    return {uid: problem for uid, problem in problems.items() if problem}
