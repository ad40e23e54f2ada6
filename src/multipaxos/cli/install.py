"""``multipaxos install``: bring the hosts of a set-up up to date with its folder."""

import io
import shlex
import subprocess
import tarfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from multipaxos.cli import setup_plan as plan
from multipaxos.cli.alarms import names
from multipaxos.cli.connections import client_config, login_options
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import FilePath, option, refuse_options, server_of
from multipaxos.cli.setup_folder import SetUp, read_file
from multipaxos.cli.statuses import Found, answered, ask_everybody, newest_of, voters_of
from multipaxos.cli.targets import TIMEOUT_SECONDS, Targets
from multipaxos.configuration.advice import quoted
from multipaxos.configuration.cluster_key import names_of, read_keys

EXIT_NEEDS_RESTART = 3
EXIT_OF_SSH = 255
RELOAD_SECONDS = 2.0
"""A server loads changed users and keys within this time."""
UNPACK_AND_RUN = (
    "set -e; copy=$(mktemp -d /run/multipaxos.XXXXXX); trap 'rm -rf $copy' EXIT; "
    "trap 'exit 1' HUP INT PIPE TERM; tar -xmf - -C $copy; sh $copy/install.sh \"$@\""
)
"""Runs on a host. The copy of its secrets stays in memory."""


@click.command()
@click.argument("folder", metavar="DIR", type=FilePath(what="directory", file_okay=False))
@click.argument("uids", metavar="[SERVER]...", nargs=-1)
@option("--ssh-user", metavar="NAME", default="root", help="Anybody but root uses sudo.")
@click.option(
    "--force",
    is_flag=True,
    help="Restart a server that the others need, and replace a host's CA or all its keys.",
)
@login_options
def install(folder: Path, uids: tuple[str, ...], ssh_user: str, force: bool) -> None:
    """
    Bring each SERVER's host up to date with the set-up DIR, over ssh. Default: all members.

    Users, keys and certificates come first. Servers whose program or configuration changes then
    restart, one at a time. A set-up for Kubernetes goes to kubectl instead.

    Exit code 0: all are up to date. Exit code 1: some are not; fix the cause, and repeat it.
    """
    set_up = SetUp.open(folder)
    for uid in uids:
        server_of(set_up.config, uid)
    set_up.save()
    if problem := set_up.certificate_problem(uids):
        raise BadInputError(problem)
    if set_up.is_for_kubernetes:
        refuse_options(("uids", "ssh_user", "force"), "For Kubernetes, name only the folder.")
        if _run(["kubectl", "apply", "--kustomize", str(folder)]):
            raise FailedError("kubectl could not apply the set-up; its message is above.")
        return
    hosts = Hosts(set_up, ssh_user, force)
    found = hosts.statuses()
    if not force:
        _refuse_unknown_keys(set_up, found)
    uids = uids or _members(set_up, found)
    codes = {uid: hosts.update(uid, "--keep-running") for uid in dict.fromkeys(uids)}
    time.sleep(RELOAD_SECONDS)
    for uid in [uid for uid, code in codes.items() if code == EXIT_NEEDS_RESTART]:
        if any(code not in (0, EXIT_NEEDS_RESTART, EXIT_OF_SSH) for code in codes.values()):
            break  # The same change might stop this server too.
        if not force and (why := _why_needed(uid, hosts.statuses())):
            click.echo(f"{uid}: has the users and keys, but was not restarted: {why}.", err=True)
            continue
        codes[uid] = hosts.update(uid)
    if left := [uid for uid, code in codes.items() if code]:
        raise FailedError(f"Not up to date: {names(left)}. Fix the cause above, and repeat this.")


@dataclass(frozen=True)
class Hosts:
    """The hosts of *set_up*, where *user* logs in."""

    set_up: SetUp
    user: str
    force: bool

    def statuses(self) -> Found:
        """Ask their servers."""
        config = client_config(self.set_up.folder / plan.CONFIG)
        return ask_everybody(Targets.of(config, TIMEOUT_SECONDS))[1]

    def update(self, uid: str, *options: str) -> int:
        """Send *uid* its folder, and run its script with *options*; return the exit code."""
        words = ["sudo", "--non-interactive"] if self.user != "root" else []
        words += ["sh", "-c", UNPACK_AND_RUN, "sh", *options, *["--force"] * self.force]
        ssh = ["ssh", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=15", "-l", self.user]
        host = self.set_up.config.server(uid).peer.host
        return _run([*ssh, "--", host, shlex.join(words)], self._archive(uid))

    def _archive(self, uid: str) -> bytes:
        folder, packed = self.set_up.folder, io.BytesIO()
        paths = {path.name: path for path in (folder / uid).iterdir() if path.is_file()}
        paths |= {f"wheels/{path.name}": path for path in folder.glob("wheels/*.*")}
        with tarfile.open(fileobj=packed, mode="w") as archive:
            for name, path in paths.items():
                entry, contents = tarfile.TarInfo(name), read_file(path)
                entry.size, entry.mode = len(contents), 0o600
                archive.addfile(entry, io.BytesIO(contents))
        return packed.getvalue()


def _why_needed(uid: str, found: Found) -> str | None:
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


def _refuse_unknown_keys(set_up: SetUp, found: Found) -> None:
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


def _members(set_up: SetUp, found: Found) -> tuple[str, ...]:
    """Return the listed servers that are members, so that a removed one gets no new secrets."""
    listed, setup = set_up.config.servers, f"multipaxos setup {quoted(set_up.folder)}"
    told = [status for status in answered(found).values() if status.get("members")]
    members = [member["uid"] for member in newest_of(told)["members"]] if told else [*listed]
    for uid in members:
        if uid not in listed:
            raise FailedError(f"The set-up lacks the member {uid}: run '{setup} {uid}=HOST'.")
    for uid in listed:
        if uid not in members:
            advice = f"Name it to install it, or run '{setup} --remove {uid}'."
            click.echo(f"{uid}: is no member, and was left out. {advice}", err=True)
    return tuple(uid for uid in listed if uid in members)


def _run(words: Sequence[str], given: bytes = b"") -> int:
    try:
        return subprocess.run(words, input=given, check=False).returncode
    except OSError as error:
        raise BadInputError(f"{words[0]} cannot be run: {error.strerror}.") from error
