"""``multipaxos bench``: measure throughput, latency, and the cost of a write."""

import re
import shlex
import sys
from contextlib import suppress
from dataclasses import replace
from itertools import product
from typing import Any, TypeVar

import click

from multipaxos.cli.cluster_access.connections import (
    client_config,
    login_option_values,
    login_options,
    parse_via,
)
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import (
    ParsedType,
    directory_option,
    float_type,
    host_and_port,
    integer_type,
    invalid_value_error,
    machine_option,
    number_option,
    option,
    refuse_options,
    seconds_option,
    state_directory_option,
)
from multipaxos.client.sessions.addresses import ParsedAddresses
from multipaxos.configuration.config import SERVERS_MAX
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.instruments.bench.credentials import NO_CREDENTIALS, BenchCredentials
from multipaxos.instruments.bench.plan import STATE_MACHINES, DataSet, Load
from multipaxos.instruments.cli.bench_run import Benchmark

CLIENTS_MAX = 10_000
PIPELINE_MAX = 10_000
VALUE_BYTES_MAX = 1 << 26
KEYS_MAX = 10_000_000
PROCESSES_MAX = 64
FAILOVER_SERVERS_MIN = 3
LIST_LENGTH_MAX = 20
T = TypeVar("T")

fraction = float_type("a number from 0 to 1, such as 0.5", lambda share: 0 <= share <= 1)


def list_of(item_type: ParsedType[T]) -> ParsedType[tuple[T, ...]]:
    """Return the type of a comma-separated list of *item_type*; repeated values count once."""

    def parse_list(text: str, name: str) -> tuple[T, ...]:
        parts = text.split(",")
        if len(parts) > LIST_LENGTH_MAX:
            raise BadInputError(f"{name} takes at most {LIST_LENGTH_MAX} values, not {len(parts)}")
        return tuple(dict.fromkeys(item_type.parse(part.strip(), name) for part in parts))

    return ParsedType(parse_list)


@ParsedType
def address_list(text: str, name: str) -> ParsedAddresses:
    """Parse a comma-separated list of server addresses."""
    via = parse_via(text)
    servers = list_of(host_and_port).parse(",".join(via.servers), name)
    return replace(via, servers=tuple(map(str, servers)))


@ParsedType
def setting_assignment(text: str, name: str) -> tuple[str, str]:
    """Parse a setting's name and value."""
    match = re.fullmatch(r"([a-z_]{1,64})=(-?[0-9.]{1,64}(?:e-?[0-9]{1,9})?)", text)
    with suppress(ValueError):
        if match is not None:
            setting, literal = match.groups()
            # Normalize the number, because TOML allows neither .5 nor 007.
            is_integer = literal.removeprefix("-").isdigit()
            number = int(literal) if is_integer else float(literal)
            return setting, repr(number)
    raise invalid_value_error(name, "a name and a number, as in lease_seconds=2", text)


@ParsedType
def shell_arguments(text: str, name: str) -> tuple[str, ...]:
    """Split the arguments of another command, as a shell would."""
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise BadInputError(f"{name} is not valid shell syntax: {str(error).lower()}.") from error


@click.command()
@option(
    "--clients",
    metavar="LIST",
    type=list_of(integer_type(1, CLIENTS_MAX)),
    default="1,64,256",
    help="The numbers of clients to try; each has one connection.",
)
@option(
    "--pipeline",
    metavar="LIST",
    type=list_of(integer_type(1, PIPELINE_MAX)),
    default="1,16",
    help="The numbers of requests that a client sends before it waits for the replies.",
)
@click.option(
    "--servers",
    metavar="LIST",
    type=list_of(integer_type(1, SERVERS_MAX)),
    help="The numbers of servers to start, with a master. Default: 3.",
)
@number_option(
    "--value-bytes", within=(1, VALUE_BYTES_MAX), default=64, help="The size of each value."
)
@option(
    "--reads",
    metavar="LIST",
    type=list_of(fraction),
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
    # "dictionary" is the Redis key-value store, and "register" holds a single value.
    metavar=None,
    type=click.Choice(STATE_MACHINES),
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
    type=address_list,
    help="Measure running servers instead of starting new ones. This writes keys that begin with "
    "multipaxos-bench: and deletes them at the end; with --state-machine register, it overwrites "
    "the value.",
)
@login_options
@click.option(
    "--setting",
    "settings",
    metavar="NAME=VALUE",
    type=setting_assignment,
    multiple=True,
    help="Change a setting of the started servers. Can be repeated.",
)
@click.option(
    "--server-options",
    metavar="WORDS",
    type=shell_arguments,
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
def bench(via: ParsedAddresses | None, **options: Any) -> None:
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
    cluster_sizes = options.pop("servers") or (3,)
    if options["failover"]:
        _check_failover(cluster_sizes, via, options["state"])
    combinations = product(options.pop("reads"), options.pop("pipeline"), options.pop("clients"))
    loads = tuple(
        Load(clients=clients, pipeline=depth, reads=reads) for reads, depth, clients in combinations
    )
    data_set = DataSet(
        state=options.pop("state"), keys=options.pop("keys"), value_bytes=options.pop("value_bytes")
    )
    external_servers = () if via is None else via.endpoints()
    benchmark = Benchmark(
        loads=loads,
        content=data_set,
        cluster_sizes=cluster_sizes,
        external_servers=external_servers,
        credentials=_credentials(via),
        settings=dict(options.pop("settings")),
        server_options=options.pop("server_options") or (),
        **options,
    )
    sys.exit(benchmark.run())


def _credentials(via: ParsedAddresses | None) -> BenchCredentials:
    """Return the credentials for the servers in --via."""
    if via is None:
        if login_option_values():
            raise BadInputError(
                "--user, --password-file and --tls-... are for the servers that --via names."
            )
        return NO_CREDENTIALS
    config = client_config(path=None)
    tls = config.tls
    if tls is None and via.uses_tls:
        tls = TlsFiles()
    return BenchCredentials(
        tls=tls,
        user=config.client_user or via.user,
        password=config.client_password or via.password,
        database=via.database or 0,
    )


def _check_failover(
    cluster_sizes: tuple[int, ...], via: ParsedAddresses | None, machine_kind: str
) -> None:
    if via is not None:
        raise BadInputError(
            "--failover kills a server, which --via does not allow: leave out one of the two."
        )
    if min(cluster_sizes) < FAILOVER_SERVERS_MIN:
        raise BadInputError(
            f"--failover needs at least {FAILOVER_SERVERS_MIN} servers: {min(cluster_sizes)} "
            "cannot lose one."
        )
    if machine_kind != "dictionary":
        raise BadInputError("--failover needs a dictionary: leave out --state-machine.")
