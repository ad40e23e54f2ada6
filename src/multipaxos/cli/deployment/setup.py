"""``multipaxos setup``: make all files of a secured cluster, or change them."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import click

from multipaxos.chain.succession import origin_of
from multipaxos.cli.connections import client_config
from multipaxos.cli.deployment import kubernetes, plan
from multipaxos.cli.deployment.config import Servers
from multipaxos.cli.deployment.folder import SetUp, read_file
from multipaxos.cli.deployment.proxies import (
    CONFIRMED,
    LEASE,
    LISTEN,
    METRICS_PORT,
    PROXY,
    ROLES,
    VALKEY,
    Proxies,
    ProxyHost,
)
from multipaxos.cli.entry import BadInputError
from multipaxos.cli.old_servers import is_open
from multipaxos.cli.parameters import (
    CONFIG_VARIABLE,
    FilePath,
    file_option,
    must_be,
    number_option,
    option,
    refuse_options,
)
from multipaxos.cli.statuses import Found, ask_all
from multipaxos.cli.targets import Targets
from multipaxos.client import OtherServerError
from multipaxos.configuration.address import PORT_MAX, Address, ConfigError, parse_address
from multipaxos.configuration.advice import exported, quoted
from multipaxos.configuration.config import ServerConfig, tables_of
from multipaxos.configuration.former_servers import UNKNOWN
from multipaxos.configuration.limits import is_cluster_name, is_uid
from multipaxos.trace.words.values import phrase

PORTS = ("peer", "client", "metrics")
REDIS_PORT = 6379
ASKING_SECONDS = 2.0
STILL_SERVING = (
    "Warning: this folder no longer lists {who}, but the cluster still serves there. A restore "
    "from this folder needs --copy for a drill, or --force to stop those servers. To retire a "
    "member, run 'multipaxos members remove'."
)
ONLY_NEW_SERVERS = (
    "All servers are new, so they begin empty. Install them, and then give one a backup with "
    "'multipaxos restore', or for a drill with 'multipaxos restore --copy'."
)

port_option = partial(number_option, within=(1, PORT_MAX))


@click.command()
@click.argument("folder", metavar="DIR", type=FilePath(what="directory", file_okay=False))
@click.argument("typed", metavar="[NAME=HOST]...", nargs=-1)
@option("--cluster", metavar="NAME", default="main", help="The name of a new cluster.")
@port_option("--peer-port", "peer", default=7101, help="The port for other servers.")
@port_option("--client-port", "client", default=7001, help="The port for clients.")
@port_option("--metrics-port", "metrics", default=9101, help="The port for metrics and health.")
@file_option("--wheel", help="The wheel of multipaxos that the hosts are to run.")
@click.option("--renew", is_flag=True, help="Give all servers new certificates.")
@click.option(
    "--proxy", metavar="NAME=HOST", multiple=True, help="Give an application's host a proxy."
)
@click.option("--valkey", metavar="NAME=HOST", multiple=True, help="Run a Valkey on a host.")
@click.option(
    "--forwarder",
    metavar="NAME=HOST",
    multiple=True,
    help="Give an application's host an address that leads to that Valkey.",
)
@click.option(
    "--remove", metavar="NAME", multiple=True, help="Take a proxy or a server out of the folder."
)
@option("--kubernetes", "namespace", metavar="NAMESPACE", help="Make three pods instead of hosts.")
@option("--image", metavar="IMAGE", default="multipaxos", help="The image that the pods run.")
def setup(
    folder: Path,
    typed: tuple[str, ...],
    wheel: Path | None,
    renew: bool,
    remove: tuple[str, ...],
    **options: Any,
) -> None:
    """
    Make the files of a secured cluster in DIR, for "multipaxos install".

    Each server NAME gets a folder, and so do the clients. HOST is an address or a host name. Add
    other names that clients use after commas, for the certificate: A=10.0.0.1,a.example.org.

    Run it again to add a host or a proxy, or to change the wheel or the certificates.

    Exit code 0: the files are written. Otherwise none is.
    """
    hosts, path = _hosts_in(typed), folder / plan.CONFIG
    if os.path.lexists(path):
        why = f"{{option}} is for a new cluster, but {path} exists."
        refuse_options(["cluster", "namespace", "image"], why)
        set_up = SetUp.open(folder)
        known = set_up.config.servers
        set_up.add(_with_hosts(known, hosts, options))
    else:
        refuse_options(["renew", "remove"], f"{{option}} needs a set-up, but {folder} has none.")
        set_up, known = _begin(folder, hosts, options), {}
    if set_up.is_for_kubernetes:
        refuse_options(["wheel", *ROLES, *PORTS], "{option} is for hosts, not for Kubernetes.")
    serving = _serving_among(remove, set_up)
    retired = [_how_to_retire(uid, set_up.proxies[uid]) for uid in remove if uid in set_up.proxies]
    for uid in remove:
        set_up.remove(uid, serves=serving.get(uid, ""))
    for role in filter(options.get, ROLES):
        set_up.list_proxies(_with_proxies(set_up.proxies, _hosts_in(options[role]), role))
    if wheel is not None:
        _take_wheel(set_up, wheel)
    hosts = _hosts_in(options[VALKEY]) | hosts
    for uid, needed in (set_up.valkeys | set_up.hosts).items():
        had, given = set_up.certified(uid), [name.rstrip(".") for name in hosts.get(uid, ())]
        if renew or {*given} - {*had}:
            set_up.certify(uid, [*needed, *had, *given])
    click.echo(_instructions(set_up, known, set_up.save()))
    for advice in retired:
        click.echo(advice)
    if serving:
        click.echo(STILL_SERVING.format(who=phrase([*serving])), err=True)
    _warn_of_risks(set_up)


def _how_to_retire(name: str, host: ProxyHost) -> str:
    unit = "multipaxos-proxy" if host.role == PROXY else "multipaxos-valkey"
    what = "keeps running, and can become the primary" if host.role == VALKEY else "keeps running"
    return (
        f"{name} {what}. Unless this is the folder of a drill, retire it:\n"
        f"  ssh root@{host.host} 'systemctl disable --now {unit} && rm -r /etc/{unit}'"
    )


def _warn_of_risks(set_up: SetUp) -> None:
    if problem := set_up.certificate_problem():
        click.echo(f"Warning: {problem}", err=True)
    servers = set_up.config.servers.values()
    if len({server.peer.host for server in servers}) < len(servers):
        click.echo("Warning: some of the servers share a host, and fail together.", err=True)


def _begin(folder: Path, hosts: Mapping[str, list[str]], options: Mapping[str, Any]) -> SetUp:
    """Return a new set-up."""
    cluster, state_dir, files = options["cluster"], plan.STATE_DIRECTORY, {}
    if not is_cluster_name(cluster):
        raise must_be("--cluster", "1 to 32 letters, digits, '_', '-' or '.'", cluster)
    if bool(hosts) == (options["namespace"] is not None):
        raise BadInputError("Give a new cluster either hosts, like A=10.0.0.1, or --kubernetes.")
    if hosts:
        refuse_options(["image"], "{option} goes with --kubernetes.")
    else:
        place = kubernetes.Place(options["namespace"], options["image"])
        hosts = {pod: [place.host_of(pod)] for pod in kubernetes.FIRST_PODS}
        state_dir = kubernetes.STATE_DIRECTORY
        files[kubernetes.KUSTOMIZATION] = place.kustomization().encode()
    servers = _with_hosts({}, hosts, options).values()
    has_host_names = not all(_is_numeric(server.peer.host) for server in servers)
    text = plan.new_config(cluster, state_dir=state_dir, has_host_names=has_host_names)
    return SetUp(folder, text + tables_of(servers), files | plan.new_files(cluster, servers))


def _serving_among(uids: Sequence[str], set_up: SetUp) -> dict[str, str]:
    """Return those servers among *uids* that serve, each with the origin of its chain."""
    servers = {uid: server for uid, server in set_up.config.servers.items() if uid in uids}
    found: Found = {}
    if servers:
        with suppress(ConfigError):  # Without the password, no server can be asked.
            config = client_config(set_up.folder / plan.CONFIG)
            found = ask_all(Targets.of(config, ASKING_SECONDS, ",".join(servers)))
    serving = {}
    for uid, server in servers.items():
        if isinstance(status := found.get(uid), dict):
            if status["phase"] == "serving":
                serving[uid] = origin_of(status["chain"])
        elif not isinstance(status, OtherServerError) and is_open(server.client.endpoint):
            serving[uid] = UNKNOWN  # It refuses the login, or is too busy to answer.
    return serving


def _take_wheel(set_up: SetUp, wheel: Path) -> None:
    set_up.pending[wheel.name] = read_file(wheel)
    if not plan.WHEEL.fullmatch(wheel.name):
        raise must_be("--wheel", "like multipaxos-VERSION-py3-none-any.whl", wheel.name)


def _hosts_in(typed: Sequence[str]) -> dict[str, list[str]]:
    """Return the names of each server's host, beginning with the one that the others use."""
    hosts: dict[str, list[str]] = {}
    for word in typed:
        uid, _, names = word.partition("=")
        if not (is_uid(uid) and names):
            wanted = "like A=10.0.0.1, with a name of 1 to 16 letters, digits, '_' or '-'"
            raise must_be("Each server", wanted, word)
        if uid.lower() in (plan.CLIENTS, *map(str.lower, hosts)):
            raise BadInputError(f"Two folders would be called {uid}: choose another name.")
        hosts[uid] = [_host(name.strip(), uid) for name in names.split(",")]
    return hosts


def _host(name: str, uid: str) -> str:
    if name.count(":") == 1 or "]:" in name:
        raise must_be(f"The host of {uid}", "without a port; see --client-port", name)
    bare = name.removeprefix("[").removesuffix("]")
    return parse_address(str(Address(host=bare or "?", port=1)), f"the host of {uid}").host


def _is_numeric(host: str) -> bool:
    with suppress(ValueError):
        return bool(ip_address(host))
    return False


def _with_hosts(
    known: Servers, hosts: Mapping[str, list[str]], ports: Mapping[str, int]
) -> Servers:
    """Return the *known* servers and the new ones. On a shared host, the *ports* count up."""
    servers = dict(known)
    for uid, (host, *_) in hosts.items():
        if uid not in known:
            offset = sum(server.peer.host == host for server in servers.values())
            addresses = {key: Address(host=host, port=ports[key] + offset) for key in PORTS}
            servers[uid] = ServerConfig(uid=uid, **addresses)
        elif host != known[uid].peer.host:
            raise BadInputError(f"{uid} is at {known[uid].peer.host}: give {host} another name.")
    return servers


def _with_proxies(known: Proxies, hosts: Mapping[str, list[str]], role: str) -> Proxies:
    """Return the *known* proxies, and new ones in this *role*."""
    proxies = dict(known)
    # Keepers that were set up without leases may still run a release that does not respect them.
    have_leases = all(each.reads == LEASE for each in known.values() if each.role == VALKEY)
    reads = LEASE if role == VALKEY and have_leases else CONFIRMED
    for name, (host, *_) in hosts.items():
        if name in known and host != known[name].host:
            raise BadInputError(f"{name} is at {known[name].host}: give {host} another name.")
        for other, proxy in proxies.items():
            if proxy.host == host and (other, proxy.role) != (name, role):
                raise BadInputError(f"{host} has a {proxy.role} already, and can have only one.")
        # A host may resolve its own name to a loopback address.
        metrics = Address(host=host if _is_numeric(host) else "0.0.0.0", port=METRICS_PORT)  # noqa: S104
        listen = str(replace(metrics, port=REDIS_PORT)) if role == VALKEY else LISTEN
        proxies.setdefault(
            name, ProxyHost(host=host, listen=listen, metrics=str(metrics), role=role, reads=reads)
        )
    return proxies


def _instructions(set_up: SetUp, known: Servers, changed: Sequence[str]) -> str:
    """Say which files *changed*, and what to do next in a cluster that had the *known* servers."""
    folder, has_hosts = set_up.folder, not set_up.is_for_kubernetes
    new = [server for uid, server in set_up.config.servers.items() if uid not in known]
    names = phrase(sorted({"".join(name.partition("/")[:2]) for name in changed}) or ["nothing"])
    lines = [f"Changed {names} in {folder}."]
    if not known:
        lines = [
            f"Wrote {folder}. Keep it, and keep it secret: all later changes start from there.",
            f"Give {folder / plan.CLIENTS} to your programs: the user app may change all keys.",
        ]
    commands = [f"multipaxos install {quoted(folder)}"]
    if new and has_hosts:
        for server in new:
            ports = f"{server.peer.port} (UDP and TCP) and {server.client.port} (TCP)"
            lines.append(f"Open the ports {ports} on {server.peer.host}.")
        install_new = f"{commands[0]} {' '.join(server.uid for server in new)}"
        export = exported(CONFIG_VARIABLE, (folder / plan.CONFIG).absolute())
        if not known:
            commands = [export, *commands, "multipaxos status"]
        elif known.keys() & set_up.config.servers:
            adding = [f"multipaxos members add {server.uid}" for server in new]
            commands = [export, install_new, *adding, *commands, "multipaxos status"]
        else:
            lines.append(ONLY_NEW_SERVERS)
            commands = [install_new]
    return "\n".join([*lines, "Next:", *(f"  {command}" for command in commands)])
