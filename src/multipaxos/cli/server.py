"""``multipaxos server``: run one server."""

import sys
from pathlib import Path

import click

from multipaxos.cli.parameters import (
    FilePath,
    HostAndPort,
    OwnAddress,
    config_option,
    data_option,
    read_config,
    server_of,
    state_directory,
    state_option,
    storage_option,
    transport_option,
)
from multipaxos.cli.renamed import RenamedOption, elect_master_option
from multipaxos.cli.strategies import check_strategies, strategy_options
from multipaxos.configuration.address import Address


@click.command(short_help="Run one server until Ctrl+C.")
@click.argument("uid", metavar="SERVER")
@elect_master_option("Take part in electing a master, with which a write takes one round trip.")
@config_option
@data_option
@storage_option
@state_option
@transport_option
@click.option(
    "--listen",
    metavar="ADDRESS",
    type=OwnAddress(),
    help="Listen at this address of the machine, 0.0.0.0 for all, instead of the configured one.",
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    help="Print lines for people, or JSON objects with time, level, event and more.",
)
@click.option("--quiet", is_flag=True, help="Do not print the traffic.")
@click.option(
    "--verbose",
    is_flag=True,
    help="Also list the strategies, and print routine traffic: lease renewals and syncs.",
)
@click.option("--brief", is_flag=True, help="Say nothing about strategies, even with --verbose.")
@click.option(
    "--trace",
    metavar="FILE",
    type=FilePath(what="file", dir_okay=False),
    help="Append everything that happens to FILE, one JSON object a line.",
)
@click.option(
    "--metrics",
    metavar="HOST:PORT",
    type=HostAndPort(),
    help="Serve metrics and health checks over HTTP. Default: the configured address.",
)
@click.option(
    "--io-workers",
    "--fronts",
    "io_workers",
    cls=RenamedOption,
    metavar="N",
    type=click.IntRange(0, 32),
    default=0,
    help="Serve busy Redis clients in N more processes. Use it when the server fills one core and "
    "N others are idle. Needs Linux; not with TLS.",
)
@strategy_options
@click.option(
    "--faults-from-stdin",
    "takes_faults",
    is_flag=True,
    help="For the lab and for tests: lose and delay messages as standard input says.",
)
@click.option(
    "--end-with-stdin",
    "ends_with_input",
    is_flag=True,
    help="Exit when standard input closes, so that the server cannot outlive its parent.",
)
def server(  # noqa: PLR0917 - click passes them by name
    uid: str,
    master: bool,
    config_path: Path | None,
    directory: Path | None,
    storage: str | None,
    state: str,
    transport: str,
    listen: str | None,
    log_format: str,
    quiet: bool,
    verbose: bool,
    brief: bool,
    trace: Path | None,
    metrics: Address | None,
    io_workers: int,
    extra: tuple[str, ...],
    without: tuple[str, ...],
    takes_faults: bool,
    ends_with_input: bool,
) -> None:
    """
    Run SERVER (A, B or C) until Ctrl+C.

    Prints the messages it sends and receives, except routine ones, and each value that it finds to
    be chosen. It prints "ready" when it listens. Exit code 2: it could not start. Exit code 1: it
    had to stop. Only systemd gets exit code 5 if it must not start the server again as it is.
    """
    if log_format == "json":
        from multipaxos.runtime.operations.json_log import speak_json

        speak_json(uid)
    config = read_config(config_path)
    server_of(config, uid)
    check_strategies(master=master, without=without, extra=extra)

    from multipaxos.runtime.options import ServerOptions
    from multipaxos.runtime.process import run_server

    options = ServerOptions(
        config=config,
        uid=uid,
        directory=state_directory(config, directory),
        storage=storage or "",
        state=state,
        transport=transport,
        listen=listen,
        is_master=master,
        without=without,
        extra=extra,
        trace=trace,
        metrics=metrics,
        io_workers=io_workers,
        log_format=log_format,
        is_quiet=quiet,
        is_verbose=verbose,
        is_brief=brief,
        takes_faults=takes_faults,
        ends_with_input=ends_with_input,
    )
    sys.exit(run_server(options))
