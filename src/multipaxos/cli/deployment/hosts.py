"""How ``multipaxos install`` reaches the hosts: by ssh, or through kubectl."""

import io
import json
import shlex
import subprocess
import tarfile
from base64 import b64decode
from collections.abc import Sequence
from dataclasses import dataclass

import click

from multipaxos.cli.connections import client_config
from multipaxos.cli.deployment import plan
from multipaxos.cli.deployment.folder import SetUp, read_file
from multipaxos.cli.deployment.revisions import follows
from multipaxos.cli.entry import BadInputError, FailedError, sentence
from multipaxos.cli.statuses import Found, survey
from multipaxos.cli.targets import TIMEOUT_SECONDS, Targets
from multipaxos.configuration.users import changes_between, parse_users, read_users

EXIT_NEEDS_RESTART = 3
EXIT_OLD_FOLDER = 4
EXIT_NEVER_HAD_DATA = 6
EXIT_LOST_DATA = 7
EXIT_OF_SSH = 255
UNCHANGED = "Nothing was changed: "
OLD_FOLDER = (
    "{folder} lacks changes that {who} got from another copy of the set-up. Either copy may still "
    "have a user who was removed in the other, so compare them with 'multipaxos users FILE'. Bring "
    "all changes into one copy, delete the other, and install again, with --force if need be."
)
UNPACK_AND_RUN = (
    "set -e; copy=$(mktemp -d /run/multipaxos.XXXXXX); trap 'rm -rf $copy' EXIT; "
    "trap 'exit 1' HUP INT PIPE TERM; tar -xmf - -C $copy; sh $copy/install.sh \"$@\""
)
"""Runs on a host. The copy of its secrets stays in memory."""


@dataclass(frozen=True)
class Hosts:
    """The hosts of *set_up*, where *user* logs in. Their scripts always get the *options*."""

    set_up: SetUp
    user: str
    options: tuple[str, ...] = ()

    def statuses(self) -> Found:
        """Ask their servers."""
        config = client_config(self.set_up.folder / plan.CONFIG)
        return survey(Targets.of(config, TIMEOUT_SECONDS))[1]

    def update(self, name: str, *options: str) -> int:
        """Send a server or proxy its folder, and run its script with *options*; return the code."""
        words = ["sudo", "--non-interactive"] if self.user != "root" else []
        words += ["sh", "-c", UNPACK_AND_RUN, "sh", *options, *self.options]
        ssh = ["ssh", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=15", "-l", self.user]
        archive = self._archive(name, with_wheels="--check" not in options)
        return _run([*ssh, "--", self.set_up.host_of(name), shlex.join(words)], archive).returncode

    def _archive(self, name: str, *, with_wheels: bool) -> bytes:
        folder, packed = self.set_up.folder, io.BytesIO()
        paths = {path.name: path for path in (folder / name).iterdir() if path.is_file()}
        paths |= {f"wheels/{path.name}": path for path in folder.glob("wheels/*.*")}
        with tarfile.open(fileobj=packed, mode="w") as archive:
            for where, path in paths.items():
                if with_wheels or path.suffix != ".whl":
                    entry, contents = tarfile.TarInfo(where), read_file(path)
                    entry.size, entry.mode = len(contents), 0o600
                    archive.addfile(entry, io.BytesIO(contents))
        return packed.getvalue()


def apply_to_pods(set_up: SetUp, *, force: bool) -> None:
    """Apply a set-up for Kubernetes, unless the pods have a newer one; name the changed users."""
    get = ["kubectl", "get", "secret", "multipaxos", "--namespace", set_up.place().namespace]
    asked = _run([*get, "--ignore-not-found", "--output", "json"], stdout=subprocess.PIPE)
    if asked.returncode:
        raise FailedError("kubectl could not read the pods' files; its message is above.")
    secret = json.loads(asked.stdout.strip() or "{}").get("data", {})
    installed = {name: b64decode(text) for name, text in secret.items()}
    revisions = read_file(set_up.folder / plan.REVISIONS)
    if not (force or follows(revisions, installed.get(plan.REVISIONS, b""))):
        raise FailedError(UNCHANGED + OLD_FOLDER.format(folder=set_up.folder, who="the pods"))
    if (path := set_up.config.users_file) and path.parent == set_up.folder:
        before = parse_users(installed.get(path.name, b"[users]").decode(errors="replace"))
        for change in changes_between(before, read_users(path)):
            click.echo(sentence(f"the user {change}"))
    if _run(["kubectl", "apply", "--kustomize", str(set_up.folder)]).returncode:
        raise FailedError("kubectl could not apply the set-up; its message is above.")


def _run(
    words: Sequence[str], given: bytes = b"", stdout: int | None = None
) -> subprocess.CompletedProcess[bytes]:
    try:
        return subprocess.run(words, input=given, stdout=stdout, check=False)
    except OSError as error:
        raise BadInputError(f"{words[0]} cannot be run: {error.strerror}.") from error
