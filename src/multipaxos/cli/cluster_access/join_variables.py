"""
Lets commands find a cluster through the environment variables of ``multipaxos.join()``.

The variables also work where no application has run yet, so that there is no configuration file.
"""

import os
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import is_given
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.configuration.tls_files import TlsFiles

PEERS_VARIABLE = "MULTIPAXOS_PEERS"
JOINED_CONFIG = "joined_config"
"""The key that caches the configuration in click's context, because our Redis proxy rereads it."""


def config_from_join_variables(path: Path | None) -> Config | None:
    """Return the environment's configuration, unless --config is given or *path* exists."""
    if not os.environ.get(PEERS_VARIABLE, "").strip():
        return None
    if is_given("config_path") or not _is_missing(path):
        return None
    context = click.get_current_context()
    if JOINED_CONFIG not in context.meta:
        try:
            context.meta[JOINED_CONFIG] = _derive_config(context)
        except (ConfigError, OSError) as error:
            raise BadInputError(f"The variables of join cannot be used: {error}") from error
    config: Config = context.meta[JOINED_CONFIG]
    return config


def uses_join_variables() -> bool:
    """Return whether this command has found its cluster through the environment variables."""
    return JOINED_CONFIG in click.get_current_context().meta


def point_out_local_join(built_in: Config) -> None:
    """
    If a program runs ``join("localhost")`` in this folder, say how to reach its cluster.

    Raises CliFailureError if its server has an address of the *built_in* cluster, which the command
    was about to ask in vain.
    """
    from multipaxos.joining.directory import CONFIG_FILE, DEFAULT_LOCAL_DIRECTORY, ByteLocks

    path = Path(DEFAULT_LOCAL_DIRECTORY, CONFIG_FILE)
    try:
        joined = load_config(path)
        locks = ByteLocks(path.parent)
        locks.open()
        if not locks.has_server():
            return
    except (ConfigError, OSError):
        return
    advice = f"A program in this folder runs a cluster with join. To use it, add --config {path}"
    ports = {server.client.port for server in joined.servers.values()}
    if any(server.client.port in ports for server in built_in.servers.values()):
        raise CliFailureError(f"Nothing was done. {advice}")
    if not click.get_current_context().params.get("as_json"):
        click.echo(f"This command asks servers A, B and C. {advice}", err=True)


def _is_missing(path: Path | None) -> bool:
    if path is None:
        return True
    try:
        path.stat()
    except OSError as error:
        # A file that this user may not see could describe another cluster.
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def _derive_config(context: click.Context) -> Config:
    """Build the configuration in memory: a file would override later changes to the variables."""
    from multipaxos.joining.directory import CONFIG_FILE
    from multipaxos.joining.generated_files import ca_certificates, issue_certificate
    from multipaxos.joining.settings import CLUSTER_NAME, read_settings
    from multipaxos.joining.tls import temporary_file

    settings = read_settings()
    client_certificate = issue_certificate(settings, local_entry=None)
    certificate_file = context.with_resource(temporary_file(client_certificate))
    ca_file = context.with_resource(temporary_file(ca_certificates(settings)))
    return Config(
        cluster=CLUSTER_NAME,
        servers={entry.uid: entry.server for entry in settings.entries},
        tls=TlsFiles(certificate_file=certificate_file, ca_file=ca_file),
        options=ServerDefaults(state_dir=settings.directory),
        # Beside this path, clients record when the cluster was restored from a backup, or was
        # forcibly recovered after quorum loss.
        path=settings.directory / CONFIG_FILE,
    )
