"""What ``multipaxos install`` asks of the servers, before it changes a host and afterwards."""

import re
import time
from collections.abc import Callable, Sequence

from multipaxos.cli.alarms import names, why_users_ignored, witnesses_of
from multipaxos.cli.deployment.folder import SetUp
from multipaxos.cli.entry import FailedError
from multipaxos.cli.statuses import Found, answered, newest_of, voters_of
from multipaxos.client import ClientError
from multipaxos.configuration.advice import quoted
from multipaxos.configuration.cluster_key import names_of, read_keys
from multipaxos.machines import MACHINES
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
}
"""The newest version of the built-in machines that each release has."""
POLL_SECONDS = 1.0
FAILING_ALARMS = ("MultipaxosServerMissing", "MultipaxosFilesRefused")
"""With one of these, a server does not work as it was installed."""


# ------------------------------------------------------------------------------------------- before


def refuse_unknown_keys(set_up: SetUp, found: Found) -> None:
    """Refuse a key file that would cut a host off from the serving servers."""
    path = set_up.config.cluster_key_file
    if path is None or path.parent != set_up.folder:
        return
    serving = [status for status in answered(found).values() if status["phase"] == "serving"]
    used = {name for status in serving for name in status.get("cluster_keys", ())}
    if used and used.isdisjoint(names_of(read_keys(path))):
        raise FailedError(
            f"{path} has none of the keys that the servers use, so this may be an old copy of the "
            "set-up. Change a key with 'multipaxos keygen --next'; --force installs it anyway."
        )


def check_release(wheel: str, found: Found) -> bool:
    """Refuse a *wheel* that cannot run the chain. Return whether it is known that it can."""
    release = re.match(r"multipaxos-(\d+)\.(\d+)", wheel)
    has = release and MACHINE_VERSIONS.get((int(release[1]), int(release[2])))
    told = [status for status in answered(found).values() if status.get("rules")]
    if not (has and told):
        return False
    # A user's own machine has versions of its own, which no wheel decides.
    needed = max(s["rules"]["machine_version"] if s["state"] in MACHINES else 0 for s in told)
    if has < needed:
        raise FailedError(
            f"Nothing was changed: {wheel} cannot read the cluster's state. It has version {has} "
            f"of the state machine, and the chain has switched to version {needed} for good. Give "
            "'multipaxos setup' a newer --wheel, or restore a backup from before the switch."
        )
    return True


def listed_members(set_up: SetUp, found: Found) -> tuple[str, ...]:
    """Return the servers of *set_up* that are members; all of them if no server tells."""
    members = _members_in(found)
    return tuple(uid for uid in set_up.config.servers if not members or uid in members)


def refuse_unlisted_members(set_up: SetUp, found: Found) -> None:
    """Refuse a set-up that lacks a member, which would then miss new keys and certificates."""
    for uid in _members_in(found):
        if uid not in set_up.config.servers:
            setup = f"multipaxos setup {quoted(set_up.folder)} {uid}=HOST"
            raise FailedError(
                f"The set-up lacks the member {uid}. Use its newest copy, or run '{setup}'."
            )


def why_needed(uid: str, found: Found) -> str | None:
    """Say why the server *uid* must not stop now; None if it may."""
    statuses = answered(found)
    if not statuses:
        return f"no server can be asked ({found[uid]}); --force restarts it anyway"
    voters, quorums = voters_of(statuses.values())
    serving = {name for name, status in statuses.items() if status["phase"] == "serving"}
    others = [name for name in voters if name != uid]
    missing = [name for name in others if name not in serving]
    is_idle = uid not in voters or uid in statuses.keys() - serving
    # If nobody is missing, as in a cluster of one, no better moment will come.
    if is_idle or not missing or quorums.can_decide([*serving.intersection(others)]):
        return None
    return f"without it and {names(missing)}, nothing could be decided; --force restarts it anyway"


def _members_in(found: Found) -> list[str]:
    told = [status for status in answered(found).values() if status.get("members")]
    return [member["uid"] for member in newest_of(told)["members"]] if told else []


# -------------------------------------------------------------------------------------------- after


def why_unwell(uid: str, found: Found) -> str | None:
    """Say why the server *uid* does not serve; None if it does, or only waits to be added."""
    status, members = found[uid], _members_in(found)
    if isinstance(status, ClientError):
        return None if witnesses_of(uid, found) else f"cannot be asked: {printable(str(status))}"
    if "given_up_for" in status:
        said = f"keeps a chain that was given up for {status['given_up_for']}"
        return printable(said + status.get("advice", ""))
    if members and uid not in members:
        return None
    alarms = [said for name, said in status.get("alarms", {}).items() if name in FAILING_ALARMS]
    if alarms or status["phase"] != "serving":
        return printable(alarms[0] if alarms else f"does not serve ({status['phase']})")
    return why_users_ignored(status) or None


def watch(
    uids: Sequence[str], ask: Callable[[], Found], *, wait_seconds: float, steady_seconds: float
) -> dict[str, str]:
    """
    Wait until the servers *uids* serve, and see that they go on for *steady_seconds*.

    Return what is wrong with each of those that fail to.
    """
    deadline = time.monotonic() + wait_seconds
    while (unwell := _unwell(uids, ask())) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    if unwell:
        return unwell
    deadline = time.monotonic() + steady_seconds
    while True:
        time.sleep(POLL_SECONDS)
        if (unwell := _unwell(uids, ask())) or time.monotonic() >= deadline:
            return {uid: f"did not stay up: it {why}" for uid, why in unwell.items()}


def _unwell(uids: Sequence[str], found: Found) -> dict[str, str]:
    return {uid: why for uid in uids if (why := why_unwell(uid, found))}
