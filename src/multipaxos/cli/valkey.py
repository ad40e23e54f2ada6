"""
``multipaxos valkey``: run an unmodified Valkey whose acknowledged writes survive a failover.

This process is the keeper.
"""

import asyncio
import re
import shlex
from collections.abc import Coroutine
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from multipaxos.cli.cluster_access.connections import login_option_values
from multipaxos.cli.cluster_access.join_variables import uses_join_variables
from multipaxos.cli.cluster_access.targets import TargetServers, cluster_options, read_targets
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import (
    FilePath,
    ParsedType,
    option,
    refuse_options,
    seconds_option,
)
from multipaxos.cli.proxy import can_reread_config_files
from multipaxos.client.servers import format_endpoint
from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.configuration.server_defaults import LOG_FORMATS
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.errors import as_sentence
from multipaxos.stores.async_store import AsyncStore, connect_async

if TYPE_CHECKING:
    from multipaxos.valkey.child_process import LaunchOptions
    from multipaxos.valkey.process import KeeperOptions, PrintedLog

FILE = FilePath(what="file", dir_okay=False)
CHECK_SECONDS = 3.0
"""The timeout for connecting and logging in to the cluster."""


def _parse_listen_address(text: str, option_name: str) -> Address:
    return parse_address(text, option_name, allows_wildcard=True)


def _parse_name(text: str, option_name: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,32}", text):
        raise ConfigError(
            f"{option_name} must be 1 to 32 letters, digits, '_' or '-', not {text!r}"
        )
    return text


@click.command()
@option(
    "--listen",
    metavar="HOST:PORT",
    type=ParsedType(_parse_listen_address),
    default="127.0.0.1:6379",
    help="Where clients connect.",
)
@option(
    "--advertise",
    metavar="HOST:PORT",
    type=ParsedType(parse_address),
    help="Where the other hosts reach that port. Default: the address of --listen.",
)
@option(
    "--name",
    metavar="NAME",
    type=ParsedType(_parse_name),
    default="default",
    help="Which Valkey this is. Its keys in the cluster begin with valkey/NAME/.",
)
@option("--valkey-config", metavar="FILE", type=FILE, help="Your valkey.conf or redis.conf.")
@click.option(
    "--forward-only", is_flag=True, help="Run no Valkey here; only pass clients on to the primary."
)
@option(
    "--import",
    "rdb_path",
    metavar="FILE",
    type=FILE,
    help="Store this RDB file as the data of a new Valkey, and exit.",
)
@option(
    "--export",
    "export_path",
    metavar="FILE",
    type=FILE,
    help="Write the data to this RDB file, and exit.",
)
@option("--backup", metavar="FILE", type=FILE, help="Export from this backup of the cluster.")
@click.option(
    "--repair",
    is_flag=True,
    help="If no keeper can apply the log: skip the writes that fail, list them, and exit.",
)
@click.option("--check", is_flag=True, help="Check Valkey and its settings, but not the port.")
@click.option(
    "--lease-reads",
    is_flag=True,
    help="Answer reads without asking the cluster. This relies on the rates of the keepers' "
    "clocks.",
)
@option("--certificate", metavar="FILE", type=FILE, help="Accept only TLS clients.")
@option("--certificate-key", metavar="FILE", type=FILE, help="The key, if it has its own file.")
@option(
    "--metrics",
    metavar="HOST:PORT",
    type=ParsedType(_parse_listen_address),
    help="Serve metrics and health checks over HTTP.",
)
@option(
    "--log-format",
    type=click.Choice(LOG_FORMATS),
    default="text",
    help="Print lines for people, or JSON objects with time, level, event and more.",
)
@click.option(
    "--end-with-stdin",
    is_flag=True,
    help="Exit when standard input closes, so that this process cannot outlive its parent.",
)
@cluster_options(
    has_json=False,
    timeout=seconds_option(
        "--timeout",
        "timeout_seconds",
        default=30.0,
        help="How long clients wait for a primary, and a primary for the cluster.",
    ),
)
def valkey(
    targets: TargetServers,
    *,
    listen: Address,
    advertise: Address | None,
    name: str,
    valkey_config: Path | None,
    forward_only: bool,
    rdb_path: Path | None,
    export_path: Path | None,
    backup: Path | None,
    repair: bool,
    check: bool,
    lease_reads: bool,
    certificate: Path | None,
    certificate_key: Path | None,
    metrics: Address | None,
    log_format: str,
    end_with_stdin: bool,
) -> None:
    """
    Run a Valkey whose replies wait until its writes are in the cluster.

    Run this on one or more hosts. Each starts valkey-server, or else redis-server, from the PATH.
    One becomes the primary, and the others pass their clients on to it and stand by. SIGTERM or
    Ctrl+C hands over first.

    If --export has to skip writes, it lists them, writes the file, and exits with code 1.
    """
    from multipaxos.cli import valkey_import_export
    from multipaxos.valkey.process import KeeperOptions, PrintedLog

    action_count = sum(map(bool, (rdb_path, export_path, repair, check)))
    if action_count > 1:
        raise BadInputError("Give only one of --import, --export, --repair and --check.")
    if export_path is None:
        refuse_options(["backup"], "{option} goes with --export.")
    if forward_only:
        valkey_options = [
            "valkey_config",
            "rdb_path",
            "export_path",
            "repair",
            "check",
            "lease_reads",
        ]
        refuse_options(valkey_options, "{option} needs a Valkey on this host.")
    elif advertise is None and not action_count and listen.host in ("0.0.0.0", "::"):  # noqa: S104
        raise BadInputError(f"Say with --advertise where the other hosts reach {listen}.")
    if certificate is None:
        refuse_options(["certificate_key"], "{option} needs --certificate.")
    tls_files = TlsFiles(certificate_file=certificate, key_file=certificate_key)
    connector = _Connector(targets)
    log = PrintedLog(name, log_format)
    command_line = _command_line(targets)
    launch = (
        None if forward_only else _launch_settings(valkey_config, only_exports=bool(export_path))
    )
    server_certificate = tls_files if certificate else None
    options = KeeperOptions(
        name=name,
        connect=connector.connect,
        has_new_servers=connector.has_new_servers,
        command=command_line,
        uses_lease=lease_reads,
        launch=launch,
        listen=listen,
        advertised=advertise or listen,
        certificate=server_certificate,
        trusted=TlsFiles(ca_file=(targets.config.tls or TlsFiles()).ca_file),
        metrics=metrics,
        timeout_seconds=targets.timeout_seconds,
        ends_with_input=end_with_stdin,
    )
    if rdb_path is not None:
        _run(valkey_import_export.import_from(rdb_path, options, log))
    elif export_path is not None:
        _run(valkey_import_export.export_to(export_path, backup, targets.database, options, log))
    elif repair:
        _run(valkey_import_export.repair_log(options, log))
    else:
        _run(_run_keeper(options, log, only_checks=check))


def _launch_settings(valkey_config: Path | None, *, only_exports: bool) -> "LaunchOptions":
    from multipaxos.valkey.child_process import LaunchOptions, find_program
    from multipaxos.valkey.settings import read_settings

    return LaunchOptions(
        settings=read_settings(valkey_config), program=find_program(only_exports=only_exports)
    )


def _run(work: Coroutine[Any, Any, None]) -> None:
    from multipaxos.runtime.ports import NotStartedError
    from multipaxos.valkey.errors import FormatError

    try:
        asyncio.run(work)
    except NotStartedError as error:
        raise BadInputError(f"The keeper {error}.") from error
    except FormatError as error:
        raise CliFailureError(as_sentence(str(error))) from error


async def _run_keeper(options: "KeeperOptions", log: "PrintedLog", *, only_checks: bool) -> None:
    from multipaxos.cli.valkey_import_export import check_login
    from multipaxos.valkey.access import check_access
    from multipaxos.valkey.child_process import check_settings
    from multipaxos.valkey.process import KeeperProcess

    launch = options.launch
    if launch:
        uses_tls = options.certificate is not None
        warning = check_access(launch.settings, options.listen, uses_tls=uses_tls)
        if warning:
            log.warning_event("exposed", warning)
    process = KeeperProcess(options, log)
    if launch and only_checks:
        await check_settings(launch)
        process.log_settings()
        program = launch.program
        log.info_event("checked", f"can start version {program.version} of {program.path}")
    else:
        await check_login(options, writes=launch is not None, may_wait=True)
        await process.run()


def _command_line(targets: TargetServers) -> str:
    """Return a command line that selects the same Valkey from any working directory."""
    parameters = click.get_current_context().params
    # --via names the cluster's servers to contact, possibly as URLs.
    via_without_credentials = re.sub(r"//[^,]*@", "//", parameters["via"] or "")
    # A cluster that was found through the environment variables of join() needs no --config.
    config_path = None if uses_join_variables() else targets.config.path
    valkey_name = None if parameters["name"] == "default" else parameters["name"]
    values = {
        "config": config_path,
        "via": via_without_credentials,
        **login_option_values(),
        "name": valkey_name,
        "valkey_config": parameters["valkey_config"],
    }
    arguments = ["multipaxos", "valkey"]
    for name, value in values.items():
        if value:
            shown_value = value.absolute() if isinstance(value, Path) else value
            arguments += [f"--{name.replace('_', '-')}", str(shown_value)]
    return shlex.join(arguments)


class _Connector:
    """Connects to the cluster's servers (the targets), with the last valid configuration files."""

    def __init__(self, initial: TargetServers) -> None:
        self._targets = initial
        self._parameters = click.get_current_context().params

    async def connect(self) -> AsyncStore:
        self.has_new_servers()
        return await _connect(self._targets)

    def has_new_servers(self) -> bool:
        """Reload the configuration, and return whether its servers have changed."""
        before = self._targets.servers
        parameters = self._parameters
        if can_reread_config_files(parameters):
            with suppress(click.ClickException, ConfigError):
                self._targets = read_targets(
                    parameters["config_path"], parameters["via"], CHECK_SECONDS
                )
        return self._targets.servers != before


async def _connect(targets: TargetServers) -> AsyncStore:
    config = targets.config
    tls = config.tls or TlsFiles()
    scheme = "redis" if config.tls is None else "rediss"
    addresses = [
        f"{scheme}://{format_endpoint(server.endpoint)}" for server in targets.servers.values()
    ]
    return await connect_async(
        addresses if targets.is_explicit else config,
        timeout_seconds=CHECK_SECONDS,
        name="valkey",
        user=config.client_user,
        password=config.client_password,
        database=targets.database,
        identities=targets.identities,
        tls_ca_file=tls.ca_file,
        tls_certificate_file=tls.certificate_file,
        tls_key_file=tls.key_file,
    )
