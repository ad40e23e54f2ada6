"""``multipaxos setup``: make all files of a secured cluster, or those of one more host."""

import os
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, TypeAlias

import click

from multipaxos.cli import setup_plan as plan
from multipaxos.cli.entry import BadInputError, writing
from multipaxos.cli.parameters import (
    CONFIG_VARIABLE,
    FilePath,
    file_option,
    must_be,
    number_option,
    option,
    read_user_text,
    refuse_options,
)
from multipaxos.configuration.address import PORT_MAX, Address, parse_address
from multipaxos.configuration.advice import quoted
from multipaxos.configuration.config import ServerConfig, load_config, read_config, tables_of
from multipaxos.configuration.limits import is_cluster_name, is_uid
from multipaxos.trace.words.values import phrase

CONFIG_LENGTH_MAX = 2**20
PORTS = ("peer", "client", "metrics")

Servers: TypeAlias = Mapping[str, ServerConfig]

port_option = partial(number_option, within=(1, PORT_MAX))


@click.command()
@click.argument("folder", metavar="DIR", type=FilePath(what="directory", file_okay=False))
@click.argument("typed", metavar="NAME=HOST...", nargs=-1, required=True)
@option("--cluster", metavar="NAME", default="main", help="The name of a new cluster.")
@port_option("--peer-port", "peer", default=7101, help="The port for other servers.")
@port_option("--client-port", "client", default=7001, help="The port for clients.")
@port_option("--metrics-port", "metrics", default=9101, help="The port for metrics and health.")
@file_option("--wheel", help="Install this wheel of multipaxos on the hosts that lack the program.")
def setup(folder: Path, typed: tuple[str, ...], wheel: Path | None, **options: Any) -> None:
    """
    Make a folder in DIR for each server NAME and one for clients, and say what to copy where.

    A host's folder has the configuration, the cluster key, the users, a certificate, a systemd unit
    and a script that installs them. HOST is an address or a host name. Add other names that clients
    use after commas, for the certificate: A=10.0.0.1,a.example.org.

    To add a host later, run it again with the same DIR. It never changes a file that exists.

    Exit code 0: the files are written. Otherwise none is.
    """
    hosts, path = _hosts_in(typed), folder / plan.CONFIG
    if not is_cluster_name(options["cluster"]):
        raise must_be("--cluster", "1 to 32 letters, digits, '_', '-' or '.'", options["cluster"])
    if os.path.lexists(path):
        refuse_options(["cluster"], f"{{option}} is for a new cluster, but {path} exists.")
        text = read_user_text(path, "a configuration", length_max=CONFIG_LENGTH_MAX)
        listed, known = _servers_so_far(path)
    else:
        has_host_names = not all(_is_numeric(names[0]) for names in hosts.values())
        text = plan.new_config(options["cluster"], has_host_names=has_host_names)
        listed, known = {}, {}
    servers = _with_hosts(known, hosts, options)
    text += tables_of(server for uid, server in servers.items() if uid not in listed)
    cluster = read_config(tomllib.loads(text), path, reads_password=False).cluster
    hosts = {uid: hosts[uid] for uid in hosts if uid not in known or not (folder / uid).exists()}
    if not hosts:
        raise BadInputError(f"{folder} has these hosts already, so nothing was written.")

    files = {} if known else plan.new_files(cluster, text, servers.values())
    originals = files or {name: _read(folder / name) for name in (*plan.SHARED, "ca.key")}
    for uid, names in hosts.items():
        try:
            own = plan.host_files(uid, names, originals | {plan.CONFIG: text.encode()})
        except (TypeError, ValueError) as error:
            raise BadInputError(f"ca.crt and ca.key in {folder} are not its CA.") from error
        own |= {} if wheel is None else {wheel.name: _read(wheel)}
        files = files | {f"{uid}/{name}": contents for name, contents in own.items()}
    _write_all(folder, files)
    click.echo(_instructions(folder, [servers[uid] for uid in hosts], known))
    if len({server.peer.host for server in servers.values()}) < len(servers):
        click.echo("Warning: some of the servers share a host, and fail together.", err=True)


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


def _servers_so_far(path: Path) -> tuple[Servers, Servers]:
    """Return the servers that *path* lists, and these together with those that were added since."""
    listed = load_config(path, reads_password=False).servers
    known = dict(listed)
    for other in sorted(path.parent.glob(f"*/{path.name}")):
        uid = other.parent.name
        if uid not in listed and uid != plan.CLIENTS:
            servers = load_config(other, reads_password=False).servers
            known |= {uid: servers[uid]} if uid in servers else {}
    return listed, known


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


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error


def _write_all(folder: Path, files: plan.Files) -> None:
    """Create all *files* in *folder*, or none. Only the owner may enter the folders."""
    with ExitStack() as undo:
        for name, contents in files.items():
            path = folder / name
            with writing(path, BadInputError):
                for parent in reversed(path.parents):
                    if not parent.exists():
                        parent.mkdir(0o700)
                        undo.callback(parent.rmdir)
                with open(path, "xb", opener=partial(os.open, mode=plan.mode_of(name))) as file:
                    undo.callback(path.unlink)
                    file.write(contents)
        undo.pop_all()


def _instructions(folder: Path, servers: Sequence[ServerConfig], known: Servers) -> str:
    """Return what to do with the folders of *servers*, in a cluster that had the *known* ones."""
    lines = [f"Wrote a folder for {phrase([each.uid for each in servers])} in {folder}.", ""]
    joining = [server for server in servers if known and server.uid not in known]
    for server in servers:
        uid, host = server.uid, server.peer.host
        copy, machine = f"multipaxos-{uid}", f"[{host}]" if ":" in host else host
        if uid in known:
            lines += [f"To renew only the certificate of {uid}, copy server.crt and server.key."]
        ports = f"{server.peer.port} (UDP and TCP) and {server.client.port} (TCP)"
        lines += [
            f"Open the ports {ports} on {host}. Install {uid} there, and start it:",
            f"  scp -r {quoted(folder / uid)} {quoted(f'root@{machine}:{copy}')}",
            f"  ssh root@{host} sh {copy}/install.sh",
        ]
    config = quoted((folder / plan.CONFIG).absolute())
    lines += ["", "Then, on this machine:", f"  export {CONFIG_VARIABLE}={config}"]
    for server in joining:
        addresses = f"--peer {quoted(server.peer)} --client {quoted(server.client)}"
        lines += [f"  multipaxos members add {server.uid} {addresses}"]
    lines += ["  multipaxos status", ""]
    if joining:
        newest = folder / joining[-1].uid / plan.CONFIG
        lines += [f"{newest} lists all servers. Afterwards, put it in place of the older copies."]
    elif not known:
        lines += [
            f"Give {folder / plan.CLIENTS} to your programs: the user app may change all keys.",
            f"Keep {folder} secret, and keep it: it has the CA's key, and adds hosts later.",
        ]
    return "\n".join(lines).rstrip()
