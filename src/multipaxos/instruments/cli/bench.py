"""``multipaxos bench``: measure throughput, latency, and the cost of a write."""

import sys
from itertools import product
from typing import Any

import click

from multipaxos.cli.connections import client_config, given_login, login_options
from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import (
    directory_option,
    machine_option,
    number_option,
    option,
    refuse_options,
    seconds_option,
    state_directory_option,
    whole_number,
)
from multipaxos.client.addresses import Addresses
from multipaxos.configuration.config import SERVERS_MAX
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.instruments.bench.access import NO_CREDENTIALS, Access
from multipaxos.instruments.bench.plan import STATES, Content, Load
from multipaxos.instruments.cli.bench_parameters import addresses, list_of, setting, share, words
from multipaxos.instruments.cli.bench_run import Bench, BenchOptions

CLIENTS_MAX = 10_000
PIPELINE_MAX = 10_000
VALUE_BYTES_MAX = 1 << 26
KEYS_MAX = 10_000_000
PROCESSES_MAX = 64
FAILOVER_SERVERS_MIN = 3


@click.command()
@option(
    "--clients",
    metavar="LIST",
    type=list_of(whole_number(1, CLIENTS_MAX)),
    default="1,64,256",
    help="The numbers of clients to try; each has one connection.",
)
@option(
    "--pipeline",
    metavar="LIST",
    type=list_of(whole_number(1, PIPELINE_MAX)),
    default="1,16",
    help="The numbers of requests that a client sends before it waits for the replies.",
)
@click.option(
    "--servers",
    metavar="LIST",
    type=list_of(whole_number(1, SERVERS_MAX)),
    help="The numbers of servers to start, with a master. Default: 3.",
)
@number_option(
    "--value-bytes", within=(1, VALUE_BYTES_MAX), default=64, help="The size of each value."
)
@option(
    "--reads",
    metavar="LIST",
    type=list_of(share),
    default="0",
    help="The shares of reads among the requests, from 0 to 1.",
)
@number_option(
    "--keys",
    within=(1, KEYS_MAX),
    default=1000,
    help="The number of keys; each request picks one at random.",
)
@seconds_option("--seconds", default=5.0, help="Measure each load for this many seconds.")
@seconds_option(
    "--warm-up",
    "warm_up_seconds",
    default=1.0,
    help="Run each load for this many seconds before measuring.",
)
@machine_option(
    metavar=None,
    type=click.Choice(STATES),
    default="dictionary",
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
    type=addresses,
    help="Measure running servers instead of starting new ones. This writes keys that begin with "
    "multipaxos-bench: and deletes them at the end; with --state-machine register, it overwrites "
    "the value.",
)
@login_options
@click.option(
    "--setting",
    "settings",
    metavar="NAME=VALUE",
    type=setting,
    multiple=True,
    help="Change a setting of the started servers. Can be repeated.",
)
@click.option(
    "--server-options",
    metavar="WORDS",
    type=words,
    help='More options for the started servers, as in "--without batching".',
)
@state_directory_option(
    help="The directory for the servers' state while they run. Default: a temporary directory."
)
@number_option(
    "--processes",
    within=(1, PROCESSES_MAX),
    default=1,
    help="The number of processes that run the clients.",
)
@directory_option("--output", help="Write the results to DIR, as JSON, CSV and plots.")
def bench(via: Addresses | None, **given: Any) -> None:
    """
    Measure throughput, latency, and what a write costs the servers.

    The command starts servers on free ports of this machine, with their state in a temporary
    directory, and puts load on them from other processes. It measures every combination of the
    listed values once.
    """
    if via is not None:
        refuse_options(
            ("servers", "settings", "server_options", "directory"),
            "{option} configures the servers that this command starts, but --via names running "
            "ones: leave out one of the two.",
        )
    sizes = given.pop("servers") or (3,)
    if given["failover"]:
        _check_failover(sizes, via, given["state"])
    combinations = product(given.pop("reads"), given.pop("pipeline"), given.pop("clients"))
    options = BenchOptions(
        loads=tuple(Load(clients=n, pipeline=each, reads=reads) for reads, each, n in combinations),
        content=Content(**{name: given.pop(name) for name in ("state", "keys", "value_bytes")}),
        sizes=sizes,
        via=() if via is None else via.endpoints(),
        access=_access(via),
        settings=dict(given.pop("settings")),
        server_options=given.pop("server_options") or (),
        **given,
    )
    sys.exit(Bench(options).run())


def _access(via: Addresses | None) -> Access:
    """Return the credentials for the servers in --via."""
    if via is None:
        if given_login():
            raise BadInputError(
                "--user, --password-file and --tls-... are for the servers that --via names."
            )
        return NO_CREDENTIALS
    own = client_config(None)
    files = own.tls or (TlsFiles() if via.uses_tls else None)
    return Access.of(files, own.client_user or via.user, own.client_password or via.password)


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
