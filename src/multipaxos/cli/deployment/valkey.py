"""The files of the hosts that run ``multipaxos valkey``. ``proxies.toml`` lists those hosts too."""

import os
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from string import Template

from multipaxos.cli.deployment import plan
from multipaxos.cli.deployment.config import without_login
from multipaxos.cli.deployment.proxies import FORWARDER, LEASE, ProxyHost
from multipaxos.cli.entry import BadInputError
from multipaxos.cli.toml_edits import with_user
from multipaxos.configuration import users
from multipaxos.configuration.address import Address, parse_address
from multipaxos.configuration.password_hash import hash_password, make_password
from multipaxos.text_file import decoded
from multipaxos.trace import printable
from multipaxos.valkey.config_file import ORIGIN, Directive, directives_in, matches, users_in

USER = "valkey"
PASSWORD = "valkey.password"  # noqa: S105 - the name of a file
SETTINGS = "valkey.conf"
UNIT = "multipaxos-valkey.service"
ETC = "/etc/multipaxos-valkey"


def first_files(users_file: str, read: Callable[[str], bytes]) -> plan.Files:
    """Return the operator's files for a first Valkey: its settings, and its user in the cluster."""
    text = decoded(read(users_file)).read() if users_file else ""
    known = users.parse_users(text) if users_file else {}
    if not users_file or USER in known:
        raise BadInputError(
            f"Give the cluster a user {USER} who may write valkey/, put the password into "
            f"{PASSWORD} in the set-up's folder, and Valkey's settings into {SETTINGS}."
        )
    password = make_password()
    user = users.User(passwords=(hash_password(password),), write=("valkey/",))
    settings = f"# The settings of Valkey, on all its hosts.\nrequirepass {make_password()}\n"
    return {
        users_file: with_user(text, USER, user).encode(),
        PASSWORD: f"{password}\n".encode(),
        SETTINGS: settings.encode(),
    }


def host_files(
    name: str, host: ProxyHost, of_clients: plan.Files, read: Callable[[str], bytes], wheel: str
) -> plan.Files:
    """Return the files of *host*. *of_clients* are those that a proxy would get."""
    options = f"--listen {host.listen} --metrics {host.metrics}"
    reloaded, at_start = dict(of_clients), {}
    if host.role == FORWARDER:
        options += " --forward-only"
    else:
        # It logs in as a user of its own, who has no right to the applications' keys.
        config = of_clients[plan.CONFIG].decode()
        reloaded.pop(Path(tomllib.loads(config).get("client_password_file", "")).name, None)
        login = f'client_user = "{USER}"\nclient_password_file = "{PASSWORD}"\n'
        reloaded[plan.CONFIG] = (login + without_login(config)).encode()
        reloaded[PASSWORD] = read(PASSWORD)
        reloaded |= {each: read(f"{name}/{each}") for each in plan.CERTIFICATE}
        at_start = {SETTINGS: read(SETTINGS)}
        port = parse_address(host.listen, f"{name}.listen", may_be_all=True).port
        options += (
            f" --advertise {Address(host=host.host, port=port)} --valkey-config {ETC}/{SETTINGS}"
            f" --certificate {ETC}/server.crt --certificate-key {ETC}/server.key"
        )
        if host.reads == LEASE and not wheel.startswith("multipaxos-0.8."):
            options += " --lease-reads"
    script = plan.script(
        NAME=[name],
        ROLE=["valkey"],
        WHEEL=[wheel],
        USERS=[],
        RELOADED=reloaded,
        READ_AT_START=at_start,
    )
    unit = Template(plan.template(UNIT)).substitute(options=options)
    return reloaded | at_start | {"install.sh": script, UNIT: unit.encode()}


def with_named_files(folder: Path) -> bytes | None:
    """
    Return ``valkey.conf`` with the files in *folder* that it includes, or names as its aclfile.

    A host gets them as one file, which is replaced in one step. Return None if there are none.
    """
    folder = folder.absolute()
    bases = [folder]
    directives = [*_with_includes(bases, folder / SETTINGS, depth=0)]
    aclfiles = [one for one in directives if one.name == "aclfile"]
    for path in _files_in(bases, aclfiles[-1]) if aclfiles else ():
        directives = [one for one in directives if one.name != "aclfile"] + [*users_in(path)]
    if directives == [*directives_in(folder / SETTINGS, depth=0)]:
        return None
    places = (printable(one.place.removeprefix(f"{folder}{os.sep}")) for one in directives)
    lines = (
        f"{ORIGIN}{place}\n{one.text()}\n" for place, one in zip(places, directives, strict=True)
    )
    return ("".join(lines) or "\n").encode(errors="surrogateescape")


def _with_includes(bases: list[Path], path: Path, *, depth: int) -> Iterator[Directive]:
    """*bases* begins with the set-up's folder, and gets each directory that ``dir`` leads to."""
    for directive in directives_in(path, depth=depth):
        if directive.name == "dir":
            bases.append(bases[-1] / directive.value.removeprefix(f"{ETC}/"))
        included = _files_in(bases, directive) if directive.name == "include" else []
        for each in included:
            yield from _with_includes(bases, each, depth=depth + 1)
        if not included:
            yield directive


def _files_in(bases: list[Path], directive: Directive) -> list[Path]:
    """Return the files of the set-up that *directive* names. Any other must be on the hosts."""
    folder = bases[0]
    for base in (bases[-1], folder):
        paths = matches(base, directive.value.removeprefix(f"{ETC}/"))
        if found := [path for path in paths if path.is_relative_to(folder) and path.is_file()]:
            return found
    return []
