"""``multipaxos cluster``: several servers in one terminal."""

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.framework.entry_point import EXIT_FAILED, BadInputError, report_write_errors
from multipaxos.cli.framework.parameters import (
    CONFIG_VARIABLE,
    FilePath,
    elect_master_option,
    file_option,
    number_option,
    quiet_option,
    read_config,
    refuse_options,
    state_dir_option,
    state_directory,
    state_option,
    transport_option,
    verbose_option,
)
from multipaxos.cli.framework.strategy_options import check_strategies, strategy_options
from multipaxos.composition import compose, describe_strategies
from multipaxos.configuration.advice import shell_quote
from multipaxos.configuration.config import SERVERS_MAX, Config, built_in_config
from multipaxos.instruments.cli.cluster_children import ChildServers
from multipaxos.instruments.cli.options import DEFAULT_LAB_PORT, LAB_SERVER_OPTIONS, port_option
from multipaxos.instruments.cli.server_harness import (
    POLL_SECONDS,
    interrupt_on_first_signal,
    write_config,
)
from multipaxos.runtime.operations.log_output import make_output_nonblocking
from multipaxos.trace.console import strategy_lines, verbose_hint

DEFAULT_SERVERS = 3
PEER_PORT_BASE = 7100
CLIENT_PORT_BASE = 7000
"""Other cluster sizes have their own ports: five servers use 7051 to 7055 and 7151 to 7155."""


@click.command()
@number_option(
    "--servers",
    within=(1, SERVERS_MAX),
    help=f"The number of servers, 1 to {SERVERS_MAX}. Default: {DEFAULT_SERVERS}.",
)
@elect_master_option(help="Let the servers elect a master.")
@file_option(
    "--config",
    "config_path",
    type=FilePath(what="file"),
    help="The cluster's configuration, as TOML. Default: servers A, B and C on this machine.",
)
@state_dir_option
@state_option
@transport_option
@strategy_options
@quiet_option
@verbose_option
@click.option(
    "--lab",
    "with_lab",
    is_flag=True,
    help="Show the cluster in the browser, where you can also inject faults.",
)
@port_option(
    default=DEFAULT_LAB_PORT,
    help=f"With --lab: the port on 127.0.0.1; 0 picks a free one. Default: {DEFAULT_LAB_PORT}.",
)
@click.option(
    "--no-browser", is_flag=True, help="With --lab: print the URL without opening a browser."
)
def cluster(
    servers: int | None,
    config_path: Path | None,
    directory: Path | None,
    with_lab: bool,
    port: int,
    no_browser: bool,
    **for_servers: Any,
) -> None:
    """
    Run a whole cluster on this machine until Ctrl+C.

    Each server is a separate process, and each line of output begins with its server's name. If one
    server ends, the others continue. With --lab, a web page shows what they do; it can kill, pause
    and restart servers, and drop, delay or block their messages.
    """
    # The environment may name a cluster that runs elsewhere. Our servers must not inherit it.
    os.environ.pop(CONFIG_VARIABLE, None)
    if servers is not None and config_path is not None:
        raise BadInputError("--config already sets the number of servers: leave out --servers.")
    if not with_lab:
        refuse_options(LAB_SERVER_OPTIONS, "{option} needs --lab: add it, or leave out {option}.")
    strategy_choices = {name: for_servers[name] for name in ("master", "without", "extra")}
    strategies = check_strategies(**strategy_choices)
    if servers is None or servers == DEFAULT_SERVERS:
        config = read_config(config_path)
    else:
        config, config_path = _write_config_for_size(servers, directory)
    for_servers |= {"config_path": config_path, "directory": state_directory(config, directory)}
    # All servers have the same strategies, so they are printed once, here.
    options = ["--brief", *_server_arguments(for_servers)]
    # A reader that blocks this program's output must not block its servers.
    make_output_nonblocking()
    if with_lab:
        from multipaxos.instruments.cli.cluster_lab import run_with_lab

        state_machine = for_servers["state"]
        sys.exit(
            run_with_lab(config, options, state_machine, port=port, opens_browser=not no_browser)
        )
    interrupt_on_first_signal()
    sys.exit(_run_servers(config, options, strategies))


def _server_arguments(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the arguments that give a server these *values* of this command's options."""
    for parameter in click.get_current_context().command.params:
        value = values.get(parameter.name or "")
        if value is True:
            yield parameter.opts[0]
        elif value:
            items = value if parameter.multiple else [value]
            for item in items:
                yield f"{parameter.opts[0]}={item}"


def _write_config_for_size(servers: int, directory: Path | None) -> tuple[Config, Path]:
    """Return the configuration for this number of *servers*, and the file that it is written to."""
    # Each size has its own cluster name, so that it does not load the default cluster's state.
    config = built_in_config(
        servers,
        cluster=f"main-of-{servers}",
        peer_port=PEER_PORT_BASE + 10 * servers + 1,
        client_port=CLIENT_PORT_BASE + 10 * servers + 1,
    )
    directory = state_directory(config, directory)
    path = directory / "cluster.toml"
    with report_write_errors(path, BadInputError):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_config(path, config)
    click.echo(f"To use other commands with this cluster, add --config {shell_quote(path)}")
    return config, path


def _run_servers(config: Config, options: Sequence[str], strategies: Sequence[str]) -> int:
    """Run the servers as child processes until they end or Ctrl+C; return the exit code."""
    children = ChildServers()
    console = children.console
    try:
        console.print(
            f"cluster {config.cluster}: servers {', '.join(config.servers)}", style="bold"
        )
        strategy_summary = strategy_lines(describe_strategies(compose(strategies)), console)
        lines = strategy_summary if "--verbose" in options else [verbose_hint()]
        for line in lines:
            console.print(line)
        for uid in config.servers:
            children.start(uid, options)
        while children.report_exits():
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        return 0
    finally:
        children.terminate()
    return EXIT_FAILED
