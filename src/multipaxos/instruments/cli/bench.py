"""``multipaxos bench``: measure throughput, latency, and the cost of a write."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import (
    FilePath,
    Seconds,
    WholeNumber,
    bad_config_refused,
    password_option,
)
from multipaxos.cli.renamed import RenamedOption
from multipaxos.cli.tls import files_of_client
from multipaxos.client.addresses import Addresses
from multipaxos.configuration.config import SERVERS_MAX
from multipaxos.configuration.password import read_password
from multipaxos.instruments.bench.plan import STATES
from multipaxos.instruments.cli.bench_parameters import (
    AddressList,
    Setting,
    Shares,
    WholeNumbers,
    Words,
)

if TYPE_CHECKING:
    from multipaxos.instruments.bench.access import Access

CLIENTS_MAX = 10_000
PIPELINE_MAX = 10_000
VALUE_BYTES_MAX = 1 << 26
KEYS_MAX = 10_000_000
PROCESSES_MAX = 64
FAILOVER_SERVERS_MIN = 3


@click.command(short_help="Measure how fast the servers are.")
@click.option(
    "--clients",
    metavar="LIST",
    type=WholeNumbers(1, CLIENTS_MAX),
    default="1,64,256",
    show_default=True,
    help="The numbers of clients to try; each has one connection.",
)
@click.option(
    "--pipeline",
    metavar="LIST",
    type=WholeNumbers(1, PIPELINE_MAX),
    default="1,16",
    show_default=True,
    help="The numbers of requests that a client sends before it waits for the replies.",
)
@click.option(
    "--servers",
    metavar="LIST",
    type=WholeNumbers(1, SERVERS_MAX),
    help="The numbers of servers to start, with a master. Default: 3.",
)
@click.option(
    "--value-bytes",
    metavar="N",
    type=WholeNumber(1, VALUE_BYTES_MAX),
    default=64,
    show_default=True,
    help="The size of each value.",
)
@click.option(
    "--reads",
    metavar="LIST",
    type=Shares(),
    default="0",
    show_default=True,
    help="The shares of reads among the requests, from 0 to 1.",
)
@click.option(
    "--keys",
    metavar="N",
    type=WholeNumber(1, KEYS_MAX),
    default=1000,
    show_default=True,
    help="The number of keys; each request picks one at random.",
)
@click.option(
    "--seconds",
    metavar="S",
    type=Seconds(),
    default=5.0,
    show_default=True,
    help="Measure each load for this many seconds.",
)
@click.option(
    "--warm-up",
    metavar="S",
    type=Seconds(),
    default=1.0,
    show_default=True,
    help="Run each load for this many seconds before measuring.",
)
@click.option(
    "--state-machine",
    "--state",
    "state",
    cls=RenamedOption,
    type=click.Choice(STATES),
    default="dictionary",
    show_default=True,
    help="What the servers replicate.",
)
@click.option(
    "--failover",
    is_flag=True,
    help="At the end, kill the master under load, and measure the time without acknowledged "
    "writes.",
)
@click.option(
    "--via",
    metavar="HOST:PORT,...",
    type=AddressList(),
    help="Measure running servers instead of starting new ones. This writes keys that begin with "
    "multipaxos-bench: and deletes them at the end; with --state-machine register, it overwrites "
    "the value.",
)
@password_option
@click.option(
    "--setting",
    "settings",
    metavar="NAME=VALUE",
    type=Setting(),
    multiple=True,
    help="Change a setting of the started servers. Can be repeated.",
)
@click.option(
    "--server-options",
    metavar="WORDS",
    type=Words(),
    help='More options for the started servers, as in "--without batching".',
)
@click.option(
    "--state-dir",
    "--data",
    "directory",
    cls=RenamedOption,
    metavar="DIR",
    type=FilePath(what="directory", file_okay=False),
    help="The directory for the servers' state while they run. Default: a temporary directory.",
)
@click.option(
    "--processes",
    metavar="N",
    type=WholeNumber(1, PROCESSES_MAX),
    default=1,
    show_default=True,
    help="The number of processes that run the clients.",
)
@click.option(
    "--output",
    metavar="DIR",
    type=FilePath(what="directory", file_okay=False),
    help="Write the results to DIR, as JSON, CSV and plots.",
)
def bench(  # noqa: PLR0917 - click passes them by name
    clients: tuple[int, ...],
    pipeline: tuple[int, ...],
    servers: tuple[int, ...] | None,
    value_bytes: int,
    reads: tuple[float, ...],
    keys: int,
    seconds: float,
    warm_up: float,
    state: str,
    failover: bool,
    via: Addresses | None,
    password_path: Path | None,
    settings: tuple[tuple[str, str], ...],
    server_options: tuple[str, ...] | None,
    directory: Path | None,
    processes: int,
    output: Path | None,
) -> None:
    """
    Measure throughput, latency, and what a write costs the servers.

    The command starts servers on free ports of this machine, with their state in a temporary
    directory, and puts load on them from other processes. It measures every combination of the
    listed values once.
    """
    from itertools import product

    from multipaxos.instruments.bench.plan import Content, Load
    from multipaxos.instruments.cli.bench_run import BenchOptions, run_bench

    _check_via(via, servers=servers, settings=settings, options=server_options, data=directory)
    sizes = (3,) if servers is None else servers
    if failover:
        _check_failover(sizes, via, state)
    options = BenchOptions(
        loads=tuple(
            Load(clients=number, pipeline=together, reads=share)
            for share, together, number in product(reads, pipeline, clients)
        ),
        content=Content(state=state, keys=keys, value_bytes=value_bytes),
        sizes=sizes,
        seconds=seconds,
        warm_up_seconds=warm_up,
        failover=failover,
        via=() if via is None else via.endpoints(),
        access=_access(via, password_path),
        settings=dict(settings),
        server_options=server_options or (),
        directory=directory,
        processes=processes,
        output=output,
    )
    sys.exit(run_bench(options))


def _access(via: Addresses | None, password_path: Path | None) -> "Access":
    """Return the credentials for the servers in --via."""
    from multipaxos.instruments.bench.access import Access

    files = files_of_client(None)
    if via is None and (files or password_path):
        raise BadInputError("--password-file and --tls-... are for the servers that --via names.")
    password = None if via is None else via.password
    if password_path is not None:
        with bad_config_refused():
            password = read_password(password_path, "--password-file")
    if files is None:
        return Access(uses_tls=via is not None and bool(via.uses_tls), password=password)
    named = (files.ca_file, files.certificate_file, files.key_file)
    ca, certificate, key = [None if file is None else str(file) for file in named]
    return Access(
        uses_tls=True, ca_file=ca, certificate_file=certificate, key_file=key, password=password
    )


def _check_via(via: Addresses | None, **others: object) -> None:
    """Refuse options for started servers if --via names running ones."""
    if via is None:
        return
    names = {"options": "--server-options", "settings": "--setting", "data": "--state-dir"}
    for name, value in others.items():
        if value:
            raise BadInputError(
                f"{names.get(name, f'--{name}')} configures the servers that this command starts, "
                "but --via names running ones: leave out one of the two."
            )


def _check_failover(sizes: tuple[int, ...], via: Addresses | None, state: str) -> None:
    if via is not None:
        raise BadInputError(
            "--failover kills a server, which --via does not allow: leave out one of the two."
        )
    if min(sizes) < FAILOVER_SERVERS_MIN:
        raise BadInputError(
            f"--failover needs at least {FAILOVER_SERVERS_MIN} servers: {min(sizes)} cannot lose "
            "one."
        )
    if state != "dictionary":
        raise BadInputError("--failover needs a dictionary: leave out --state-machine.")
