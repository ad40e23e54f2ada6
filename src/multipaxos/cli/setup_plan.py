"""What ``multipaxos setup`` writes: the contents of each file, by its path in the set-up."""

import re
from collections.abc import Iterable
from pathlib import Path
from string import Template
from typing import TypeAlias

from multipaxos.cli.certificates import Pair, issue, make_ca
from multipaxos.cli.parameters import CONFIG_VARIABLE
from multipaxos.configuration import cluster_key, users
from multipaxos.configuration.config import ServerConfig, tables_of
from multipaxos.configuration.password_hash import hash_password, make_password

Files: TypeAlias = dict[str, bytes]

CONFIG = "cluster.toml"
CLIENTS = "clients"
SHARED = ("cluster.key", "users.toml", "admin.password", "ca.crt")
"""The operator keeps the originals of these files, and each host has copies."""

TEMPLATES = Path(__file__).with_name("setup_files")
UNIT = "multipaxos@.service"
CHECKOUT = Path(__file__).parents[3]


def mode_of(name: str) -> int:
    """Return the permissions of the file *name*."""
    if name.endswith((".key", ".password", "users.toml")):
        return 0o600
    return 0o755 if name.endswith(".sh") else 0o644


def new_config(cluster: str, *, has_host_names: bool) -> str:
    """Return the configuration of a new *cluster*, without its servers."""
    listen = 'listen = "0.0.0.0"    # A host may resolve its own name to a loopback address.\n'
    return Template(_template(CONFIG)).substitute(
        cluster=cluster, listen=listen if has_host_names else ""
    )


def new_files(cluster: str, config: str, servers: Iterable[ServerConfig]) -> Files:
    """Return the operator's files for a new *cluster* of *servers*, and the clients' folder."""
    ca, admin, app = make_ca(cluster), make_password(), make_password()
    first_users = {
        "admin": users.User(passwords=(hash_password(admin),), write=("",), admin=True),
        "app": users.User(passwords=(hash_password(app),), write=("",)),
    }
    for_clients = Template(_template("clients.toml")).substitute(cluster=cluster)
    return {
        CONFIG: config.encode(),
        "ca.crt": ca.certificate,
        "ca.key": ca.key,
        "cluster.key": cluster_key.written((cluster_key.make_key(),)).encode(),
        "users.toml": users.written(first_users).encode(),
        "admin.password": f"{admin}\n".encode(),
        f"{CLIENTS}/{CONFIG}": (for_clients + tables_of(servers)).encode(),
        f"{CLIENTS}/ca.crt": ca.certificate,
        f"{CLIENTS}/app.password": f"{app}\n".encode(),
    }


def host_files(uid: str, hosts: list[str], originals: Files) -> Files:
    """Return the folder of the server *uid*, whose host has the names *hosts*."""
    own = issue(Pair(originals["ca.crt"], originals["ca.key"]), uid, hosts)
    files = {name: originals[name] for name in (CONFIG, *SHARED)}
    files |= {"server.crt": own.certificate, "server.key": own.key}
    script = _template("install.sh").replace("@UID@", uid).replace("@FILES@", " ".join(files))
    return files | {"install.sh": script.encode(), UNIT: _unit().encode()}


def _unit() -> str:
    """Return the shipped unit, without what the configuration says in a set-up."""
    # An editable install has it only in the checkout.
    folder = TEMPLATES if (TEMPLATES / UNIT).exists() else CHECKOUT / "packaging/systemd"
    text = (folder / UNIT).read_text(encoding="utf-8")
    text = re.sub(r"#.*\nEnvironment=MULTIPAXOS_HOLD_VERSION=1\n", "", text)
    return re.sub(r" --config (\S+).*", rf"\nEnvironment={CONFIG_VARIABLE}=\1", text)


def _template(name: str) -> str:
    return (TEMPLATES / name).read_text(encoding="utf-8")
