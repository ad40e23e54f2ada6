"""Generates the files that ``multipaxos setup`` writes into a cluster's deployment folder."""

import io
import posixpath
import re
import tomllib
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from string import Template
from typing import Any, TypeAlias
from zipfile import BadZipFile, ZipFile

from multipaxos.cli.deployment.proxies import ProxyHost
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import CONFIG_VARIABLE, invalid_value_error
from multipaxos.configuration import cluster_key, users
from multipaxos.configuration.certificates import make_ca
from multipaxos.configuration.config import ServerConfig, format_server_tables
from multipaxos.configuration.password_hash import hash_password, make_password
from multipaxos.configuration.user_editions import with_new_stamp
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.system.clock import wall_milliseconds

Files: TypeAlias = dict[str, bytes]
"""The contents of files, by relative path."""

CONFIG = "cluster.toml"
CLIENTS = "clients"
CERTIFICATE = ("server.crt", "server.key")
REQUIREMENTS = "requirements.txt"
REVISIONS = "revisions"
"""The file with the folder's revision history, by which hosts detect an outdated copy."""
WHEEL = re.compile(r"multipaxos-[\w.+-]+\.whl")
STATE_DIRECTORY = "/var/lib/multipaxos"
ETC = "/etc/multipaxos"

TEMPLATES = Path(__file__).with_name("templates")
UNIT = "multipaxos@.service"
PROXY_UNIT = "multipaxos-proxy.service"
LOCK_FILE = "multipaxos/cli/setup_files/runtime.txt"
"""The path of the locked dependencies in a wheel. Other releases rely on it, so it cannot move."""
SITE_PACKAGES = Path(__file__).parents[3]
CHECKOUT = Path(__file__).parents[4]


def file_mode(name: str) -> int:
    """Return the permissions of the file *name*."""
    if name.endswith((CONFIG, REQUIREMENTS, ".service", ".chain", ".chains", ".crt", ".whl")):
        return 0o644
    return 0o755 if name.endswith(".sh") else 0o600


def new_config(cluster: str, *, state_dir: str, has_host_names: bool) -> str:
    """Return the configuration of a new *cluster*, without its servers."""
    listen = ""
    if has_host_names:
        listen = 'listen = "0.0.0.0"    # A host may resolve its own name to a loopback address.\n'
    template = Template(read_template(CONFIG))
    return template.substitute(cluster=cluster, state_dir=state_dir, listen=listen)


def new_files(cluster: str, servers: Iterable[ServerConfig]) -> Files:
    """Return the operator's files for a new *cluster* of *servers*, and the clients' folder."""
    ca = make_ca(cluster)
    admin_password = make_password()
    app_password = make_password()
    all_key_prefixes = ("",)
    writer = partial(users.User, write=all_key_prefixes, databases=tuple(DATABASES))
    first_users = {
        "admin": writer(passwords=(hash_password(admin_password),), admin=True),
        "app": writer(passwords=(hash_password(app_password),)),
    }
    # The version stamp tells the servers which users file is the newest.
    users_text = with_new_stamp(
        users.format_users_file(first_users), old_text="", now_milliseconds=wall_milliseconds()
    )
    for_clients = Template(read_template("clients.toml")).substitute(cluster=cluster)
    return {
        "ca.crt": ca.certificate,
        "ca.key": ca.key,
        "cluster.key": cluster_key.format_key_file((cluster_key.make_key(),)).encode(),
        "users.toml": users_text.encode(),
        "admin.password": f"{admin_password}\n".encode(),
        f"{CLIENTS}/{CONFIG}": (for_clients + format_server_tables(servers)).encode(),
        f"{CLIENTS}/ca.crt": ca.certificate,
        f"{CLIENTS}/app.password": f"{app_password}\n".encode(),
    }


def server_files(uid: str, reloaded: Files, read_at_start: Files, wheel: str, users: str) -> Files:
    """
    Return all files for the server *uid*, including its systemd unit and its install script.

    The server picks up changes to the *reloaded* files while it runs, but needs a restart for those
    in *read_at_start*. *wheel* and *users* are file names.
    """
    installer = install_script(
        NAME=[uid],
        ROLE=["server"],
        WHEEL=[wheel],
        USERS=[users],
        RELOADED=reloaded,
        READ_AT_START=read_at_start,
    )
    unit = _systemd_unit(tomllib.loads(read_at_start[CONFIG].decode()))
    return reloaded | read_at_start | {"install.sh": installer, UNIT: unit.encode()}


def proxy_files(name: str, proxy: ProxyHost, reloaded: Files, wheel: str) -> Files:
    """Return the *reloaded* files of our Redis proxy *name*, with its unit and install script."""
    installer = install_script(
        NAME=[name], ROLE=["proxy"], WHEEL=[wheel], USERS=[], RELOADED=reloaded, READ_AT_START=[]
    )
    # The proxy has its own copy of the program, because a server on its host restarts separately.
    unit = read_template(PROXY_UNIT)
    unit = unit.replace("/opt/multipaxos/", "/opt/multipaxos-proxy/")
    options = f" --listen {proxy.listen} --metrics {proxy.metrics}"
    unit = re.sub(r"(?m)^ExecStart=.*", lambda line: line[0] + options, unit)
    return reloaded | {"install.sh": installer, PROXY_UNIT: unit.encode()}


def install_script(**lists: Iterable[str]) -> bytes:
    """Return ``install.sh``, with each ``@PLACEHOLDER@`` replaced by its names in *lists*."""
    text = read_template("install.sh")
    for placeholder, names in lists.items():
        for name in names:
            if placeholder != "NAME" and re.search(r"^-|[^\w.+-]", name):
                expected = "named with letters, digits, '.' or '-'"
                raise invalid_value_error("A file for the hosts", expected, name)
        text = text.replace(f"@{placeholder}@", " ".join(names))
    return text.encode()


def requirements_of(wheel: bytes | None) -> bytes:
    """Return the locked dependencies of *wheel*, or this release's: before 0.6.0, it has none."""
    if wheel is not None:
        try:
            with ZipFile(io.BytesIO(wheel)) as files:
                if LOCK_FILE in files.namelist():
                    return files.read(LOCK_FILE)
        except BadZipFile as error:
            raise BadInputError("The wheel is damaged: give --wheel another one.") from error
    installed = SITE_PACKAGES / LOCK_FILE
    path = installed if installed.exists() else CHECKOUT / "requirements" / installed.name
    return path.read_text(encoding="utf-8").encode()


def _systemd_unit(config: Mapping[str, Any]) -> str:
    """Adapt the packaged systemd unit to *config*, dropping the settings that *config* provides."""
    text = read_template(UNIT)
    text = re.sub(r"#.*\nEnvironment=MULTIPAXOS_HOLD_VERSION=1\n", "", text)
    text = re.sub(r" --config (\S+).*", rf"\nEnvironment={CONFIG_VARIABLE}=\1", text)
    state_dir = _state_dir_on_host(config)
    if f"{state_dir}/".startswith(f"{STATE_DIRECTORY}/"):
        return text
    # The unit hides home directories and /tmp, and makes the rest read-only. A bind mount lifts
    # both restrictions.
    path = f'"{state_dir.replace("%", "%%")}"'
    text = text.replace(f"RequiresMountsFor={STATE_DIRECTORY}", f"RequiresMountsFor={path}")
    return text.replace("ProtectHome=yes", f"ProtectHome=tmpfs\nBindPaths={path}")


def _state_dir_on_host(config: Mapping[str, Any]) -> str:
    state_dir = config.get("options", {}).get("state_dir", STATE_DIRECTORY)
    if not state_dir.isprintable() or re.search(r'^~|["\\]', state_dir):
        raise invalid_value_error(
            "options.state_dir", 'a path on the hosts, without ~, " or \\', state_dir
        )
    return posixpath.normpath(posixpath.join(ETC, state_dir))


def read_template(name: str) -> str:
    """Return the template *name*. In an editable install, some units are in the source checkout."""
    folder = TEMPLATES if (TEMPLATES / name).exists() else CHECKOUT / "packaging/systemd"
    return (folder / name).read_text(encoding="utf-8")
