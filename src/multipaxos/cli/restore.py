"""``multipaxos restore``: start a new cluster from a backup."""

import os
import shutil
import sys
from pathlib import Path
from typing import IO

import click

from multipaxos.chain.successor_chains import origin_of
from multipaxos.cli.backup import STDIO_PATH, describe_backup
from multipaxos.cli.cluster_access.connections import client_config, login_options
from multipaxos.cli.cluster_access.liveness_probes import possibly_active_peers
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.atomic_files import write_atomically
from multipaxos.cli.framework.entry_point import BadInputError, as_bad_input
from multipaxos.cli.framework.parameters import (
    FILE,
    config_or_join_option,
    machine_option,
    require_server,
    state_dir_option,
    state_directory,
)
from multipaxos.cli.inspect import read_backup
from multipaxos.client import AuthenticationError
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME, directory_setting
from multipaxos.configuration.config import Config
from multipaxos.configuration.former_servers import UNKNOWN_ORIGIN, read_former_servers
from multipaxos.configuration.user_editions import edition_of
from multipaxos.configuration.users import read_text_and_users
from multipaxos.health.statuses import fetch_target_statuses, successful_statuses
from multipaxos.machines import MACHINES, UnknownMachineError, find_machine
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.operations.restore import (
    COPY_SUFFIX,
    KEEP_SUFFIX,
    REPLACE_SUFFIX,
    backup_age,
    backup_path,
    check_machine,
    count_expired,
)
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.backup_file import (
    USERS_DIGEST,
    USERS_NUMBER,
    BackupHeader,
    BackupReader,
)
from multipaxos.runtime.storage.base import STATE_FILE_SUFFIXES
from multipaxos.runtime.storage.file_system import REAL_FILES
from multipaxos.runtime.storage.other_states import is_empty
from multipaxos.system.calls import needed_call
from multipaxos.system.clock import wall_microseconds

STATUS_TIMEOUT_SECONDS = 2.0
COPY_MESSAGE = "The new cluster is a copy: it leaves the original and its clients alone."
REPLACEMENT_MESSAGE = (
    "The new cluster replaces chain {chain}, whose servers stop when they hear of it. For a "
    "drill, repeat this with --copy."
)


@click.command()
@click.argument("path", metavar="FILE", type=FILE)
@click.argument("uid", metavar="SERVER")
@click.option(
    "--copy",
    "is_copy",
    is_flag=True,
    help="Make an independent cluster, for a drill or for staging. Without this option, the new "
    "cluster replaces the old one, whose servers stop when they hear of it.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Replace the old cluster although it seems to run, or had a newer users' file.",
)
@click.option(
    "--keep-expired",
    "keeps_expired",
    is_flag=True,
    help="Give each key the time that it had left at the backup. Without this option, the "
    "backup's age counts, by the clock of the server that loads it.",
)
@click.option("--quiet", is_flag=True, help="Print nothing but errors.")
@machine_option(
    help="Your own package.module:Class, to check that it can run the backup. A built-in machine "
    "is always checked."
)
@state_dir_option
@login_options
@config_or_join_option
def restore(
    path: Path,
    uid: str,
    *,
    is_copy: bool,
    force: bool,
    keeps_expired: bool,
    quiet: bool,
    state: str | None,
    directory: Path | None,
    config_path: Path | None,
) -> None:
    """
    Start a new cluster from the backup FILE, beginning with SERVER; "-" is standard input.

    Run this on the machine of one server, before any server of the new cluster is started. It
    checks FILE, and puts a copy into SERVER's state directory. When all servers run, they form a
    new cluster with that state, and SERVER sends it to the others. It refuses if SERVER, or a
    configured server that answers, has data. It needs --force if a server in cluster.former still
    serves, or served when "multipaxos setup" removed it.

    Exit code 0: start the servers now. Exit code 1: the backup is damaged, or this release cannot
    run it. Exit code 2: the servers already have a state, the old ones still serve, or the command
    is invalid.
    """
    # The environment variables of multipaxos.join(), with which an application runs its own
    # servers, may take the place of a configuration file.
    config = client_config(config_path, allows_join_variables=True)
    require_server(config, uid)
    directory = state_directory(config, directory)
    _refuse_if_there_is_data(config, directory, uid)
    _refuse_if_running(directory, uid)
    try:
        # Root may restore for the directory's owner, whose server checks it when it starts.
        if os.geteuid() != 0 or not directory.is_dir() or directory.stat().st_uid == 0:
            REAL_FILES.prepare_directory(directory)
    except (OSError, StorageError) as error:
        raise BadInputError(f"{directory} cannot be used: {error}.") from error
    previous_backup = backup_path(directory, uid)
    suffix = COPY_SUFFIX if is_copy else REPLACE_SUFFIX
    target = previous_backup.with_suffix(suffix)
    with write_atomically(target, may_replace=True) as file:
        _copy(path, file)
        with read_backup(Path(file.name), display_path=path) as reader:
            machine_name = state or config.options.state_machine
            machine = _compatible_machine(reader.header, machine_name)
            expired_count = _count_expired_keys(reader, machine)  # This verifies the checksum too.
        if not (is_copy or force):
            _refuse_if_old_cluster_active(config, reader.header)
            _refuse_older_users(config, reader.header)
        if os.geteuid() == 0:
            owner = directory.stat()
            with needed_call("chown"):
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
    if keeps_expired:
        with write_atomically(target.with_suffix(KEEP_SUFFIX), may_replace=True):
            pass
    else:
        target.with_suffix(KEEP_SUFFIX).unlink(missing_ok=True)
    if previous_backup != target:
        previous_backup.unlink(missing_ok=True)
    if not quiet:
        click.echo(f"done: {uid} has {describe_backup(reader.header)}")
        if expired_count:
            click.echo(_describe_expired(expired_count, are_kept=keeps_expired))
        if is_copy:
            click.echo(COPY_MESSAGE)
        else:
            click.echo(REPLACEMENT_MESSAGE.format(chain=reader.header.chain))
        click.echo(_how_to_start(config, uid, directory, reader.header))


def _how_to_start(config: Config, uid: str, directory: Path, header: BackupHeader) -> str:
    servers = ", ".join(config.servers)
    if config.cluster == JOIN_CLUSTER_NAME:  # Applications start the servers, with join().
        return (
            f"Now start all voters ({servers}): {uid} with the directory {directory}, "
            "the others without state."
        )
    return (
        f"Now start all servers of cluster {config.cluster} ({servers}) with the backup's state "
        f"machine, {header.machine}: {uid} with --state-dir {directory}, the others without state."
    )


def _compatible_machine(header: BackupHeader, name: str | None) -> StateMachine | None:
    """Return the machine *name*, by default built-in. Raises BackupError if it cannot be used."""
    if name is None and header.machine not in MACHINES:
        return None
    with as_bad_input(UnknownMachineError):
        machine = find_machine(name or header.machine)
        check_machine(header, machine)
    return machine


def _count_expired_keys(reader: BackupReader, machine: StateMachine | None) -> int:
    """Read the backup to its end, and return how many keys have expired since it was taken."""
    start = reader.header.time
    end = start + backup_age(reader.header, wall_microseconds())
    count = 0
    for entries in reader.entries():
        if machine is not None and machine.keeps_time:
            count += count_expired(entries, machine, start=start, end=end)
    return count


def _describe_expired(count: int, *, are_kept: bool) -> str:
    expired = "1 key has expired" if count == 1 else f"{count:,} keys have expired"
    if are_kept:
        return f"{expired} since the backup. The new cluster keeps such keys for the time they had."
    return f"{expired} since the backup. To keep such keys, repeat this with --keep-expired."


def _refuse_if_old_cluster_active(config: Config, header: BackupHeader) -> None:
    """Refuse to replace a working cluster, which the new servers would contact and stop at once."""
    # The file cluster.former lists each removed server with the origin of its last chain: the part
    # of a chain id that survives restores, and forced recoveries after quorum loss.
    former = {} if config.path is None else read_former_servers(config.path)
    listed = {server.peer for server in config.servers.values()}
    peers = [peer for peer in former if peer not in listed]
    # Probing these servers would prove nothing: in a restore drill, a firewall usually blocks the
    # peer port.
    origins = (origin_of(header.chain), UNKNOWN_ORIGIN)
    seen = [peer for peer in peers if former[peer] in origins]
    if seen:
        raise BadInputError(
            f"Not done: the old cluster was last seen serving at {', '.join(map(str, seen))}, and "
            "this restore would stop it as soon as it can be reached. For a drill, use --copy. To "
            "replace it, stop or fence its servers, and use --force."
        )
    if running := possibly_active_peers(config, peers, header.chain):
        raise BadInputError(
            f"Not done: the old cluster still runs at {', '.join(map(str, running))}, and this "
            "restore would stop it. For a drill, use --copy. To replace it, stop its servers "
            "first, or use --force."
        )


def _refuse_older_users(config: Config, header: BackupHeader) -> None:
    """Refuse to bring back a revoked user: the new chain gets its users from the files."""
    # The backup's rules include the version number and digest of the users.
    if config.users_file is None or USERS_NUMBER not in header.rules:
        return
    text, _ = read_text_and_users(config.users_file, "users_file")
    local_version = edition_of(text).file
    digest = f"{header.rules.get(USERS_DIGEST, 0):08x}"
    if local_version.digest != digest and local_version.number < header.rules[USERS_NUMBER]:
        raise BadInputError(
            f"Not done: {config.users_file} is older than the users' file {digest}, which the "
            "cluster had at the time of the backup, so a removed user could return. Put the newest "
            "file there. If that is lost, check the users in this one, and use --force."
        )


def _copy(path: Path, file: IO[bytes]) -> None:
    if path == STDIO_PATH:
        shutil.copyfileobj(sys.stdin.buffer, file)
    else:
        try:
            with path.open("rb") as source:
                shutil.copyfileobj(source, file)
        except FileNotFoundError as error:
            raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error
    file.flush()


def _refuse_if_there_is_data(config: Config, directory: Path, uid: str) -> None:
    for suffix in STATE_FILE_SUFFIXES:
        state = directory / f"{uid}{suffix}"
        if os.path.lexists(state) and not is_empty(state):
            raise BadInputError(
                f"Server {uid} already has a state, in {state}. A backup only begins a new "
                f"cluster: use another directory, with {directory_setting(config.cluster)}, or "
                f"move the state of all its servers away. If only {uid} has lost data, it needs no "
                "backup: start it without state, and it learns from the others."
            )
    for other in config.servers:
        other_backup = backup_path(directory, other)
        if other != uid and other_backup.exists():
            raise BadInputError(
                f"Server {other} was already given a backup: {other_backup}. "
                "Only one server may have one: remove that file first."
            )
    responses = fetch_target_statuses(TargetServers.from_config(config, STATUS_TIMEOUT_SECONDS))
    for other, answer in responses.items():
        if isinstance(answer, AuthenticationError):
            raise BadInputError(
                f"Server {other} is running, and tells only a logged-in user whether it has data. "
                "Stop all servers first, or log in with --user and --password-file."
            )
    for other, status in successful_statuses(responses).items():
        if status.chain:
            raise BadInputError(
                f"Cluster {config.cluster} already has data, says server {other}. To go back to "
                f"the backup, stop all servers and move their state away. To bring back {uid} "
                "alone, start it without state: it learns from the others. For a drill, use a "
                "configuration that lists only the drill's servers."
            )


def _refuse_if_running(directory: Path, uid: str) -> None:
    lock_path = directory / f"{uid}.lock"
    if not os.path.lexists(lock_path):
        return
    try:
        REAL_FILES.lock(lock_path).close()
    except BlockingIOError:
        raise BadInputError(
            f"Server {uid} is running, and reads a backup only when it starts. Stop it first."
        ) from None
    except OSError as error:
        raise BadInputError(f"{directory} cannot be used: {error}.") from error
