"""
The folder of a set-up: the operator's originals, and the copies that are derived from them.

The originals are the files at its top, those in ``clients``, and each server's certificate.
"""

import os
import shutil
import tomllib
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from multipaxos.chain.succession import Successor, origin_of
from multipaxos.cli.deployment import kubernetes, plan, valkey
from multipaxos.cli.deployment.config import DERIVED, Servers, for_servers, listing
from multipaxos.cli.deployment.proxies import (
    PROXIES,
    PROXY,
    VALKEY,
    Proxies,
    parse_proxies,
    with_proxies,
)
from multipaxos.cli.deployment.revisions import revised
from multipaxos.cli.entry import BadInputError, writing
from multipaxos.cli.parameters import read_user_text
from multipaxos.cli.whole_file import whole_file
from multipaxos.client import chain_record
from multipaxos.configuration import former_servers
from multipaxos.configuration.advice import quoted
from multipaxos.configuration.certificates import Pair, hosts_of, issue, why_untrusted
from multipaxos.configuration.cluster_key import read_keys
from multipaxos.configuration.config import Config, load_config, read_config
from multipaxos.configuration.pem import read_certificates, read_pair
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import read_users
from multipaxos.text_file import decoded

CONFIG_LENGTH_MAX = 2**20
CHAIN = chain_record.beside(Path(plan.CONFIG)).name
CHAINS = chain_record.with_addresses(Path(CHAIN)).name
FORMER = former_servers.former_path(Path(plan.CONFIG)).name
ORIGIN = "cluster.origin"


def is_set_up(folder: Path) -> bool:
    """Tell whether ``multipaxos setup`` has made *folder*."""
    return (folder / plan.CONFIG).exists() and any(
        (folder / name).exists() for name in ("ca.key", f"{plan.CLIENTS}/{plan.CONFIG}")
    )


def how_to_spread(path: Path) -> str:
    """Say how the changed file *path* gets to the servers."""
    if is_set_up(path.parent):
        return f"Run 'multipaxos install {quoted(path.parent)}'"
    return "Copy the file to each server's host, in any order"


@dataclass
class SetUp:
    """
    The set-up in *folder*, whose configuration is *text*.

    Nothing changes on disk before :meth:`save`, which writes the *pending* files, and moves the
    folders of the *removed* servers aside.
    """

    folder: Path
    text: str
    pending: plan.Files = field(default_factory=dict)
    removed: list[str] = field(default_factory=list)
    former: former_servers.FormerServers = field(default_factory=dict)
    """The servers that it has listed before."""
    followed: Successor | None = None
    """The chain that :meth:`follow` has put among the pending files."""

    @classmethod
    def open(cls, folder: Path) -> Self:
        """Return the set-up in *folder*. Refuse originals that a server would refuse."""
        if not is_set_up(folder):
            raise BadInputError(f"{folder} is not the folder that 'multipaxos setup' made.")
        config = load_config(folder / plan.CONFIG, reads_password=False)
        readers: dict[Path | None, Callable[[Path], object]] = {
            config.users_file: read_users,
            config.cluster_key_file: read_keys,
            **dict.fromkeys(_authorities(config), read_certificates),
        }
        for path, read in readers.items():
            if path is not None and path.parent == folder:
                read(path)
        found = cls(folder, _text_in(folder / plan.CONFIG))
        found.former = former_servers.read_former_servers(folder / plan.CONFIG)
        # Release 0.5.0 listed a later server only in that server's own folder.
        for path in sorted(folder.glob(f"*/{plan.CONFIG}")):
            uid = path.parent.name
            if uid not in (*config.servers, plan.CLIENTS) and DERIVED not in _text_in(path):
                servers = load_config(path, reads_password=False).servers
                found.add({uid: servers[uid]} if uid in servers else {})
        return found

    @property
    def config(self) -> Config:
        """The configuration."""
        path = self.folder / plan.CONFIG
        return read_config(tomllib.loads(self.text), path, reads_password=False)

    @property
    def is_for_kubernetes(self) -> bool:
        """Whether its servers are pods."""
        return self._has(kubernetes.KUSTOMIZATION)

    @property
    def origin(self) -> str:
        """The origin of the cluster that it has had; empty if none is known."""
        if self._has(ORIGIN):
            return self._read(ORIGIN).decode(errors="replace").strip()
        successor = self._successor()
        return origin_of(successor.chain_id) if successor else ""

    @property
    def hosts(self) -> dict[str, list[str]]:
        """The names that each certificate must have, by its folder."""
        if self.is_for_kubernetes:
            return {kubernetes.PODS: self.place().host_names}
        return {uid: [server.client.host] for uid, server in self.config.servers.items()}

    @property
    def wheel(self) -> str:
        """The name of the wheel that hosts are to run; empty if they keep what they have."""
        given = [name for name in self.pending if plan.WHEEL.fullmatch(name)]
        names = given or [path.name for path in self._wheels_in(".")]
        if len(names) > 1:
            raise BadInputError(f"{self.folder} has several wheels: choose one with --wheel.")
        return "".join(names)

    @property
    def proxies(self) -> Proxies:
        """The proxies that it installs."""
        return parse_proxies(self._proxies_text())

    @property
    def valkeys(self) -> dict[str, list[str]]:
        """The names that the certificate of each Valkey must have, by its folder."""
        return {name: [each.host] for name, each in self.proxies.items() if each.role == VALKEY}

    def host_of(self, name: str) -> str:
        """Return the host of the server or proxy *name*."""
        return (
            self.proxies[name].host if name in self.proxies else self.config.server(name).peer.host
        )

    def place(self) -> kubernetes.Place:
        """Return where its pods are."""
        return kubernetes.Place.named_in(self._read(kubernetes.KUSTOMIZATION))

    def list_proxies(self, proxies: Proxies) -> None:
        """List just these *proxies*."""
        text = with_proxies(self._proxies_text(), proxies)
        self.pending[PROXIES] = text.encode(errors="surrogateescape")
        if self.valkeys and not self._has(valkey.PASSWORD):
            users_file = "".join(self._originals(self.config.users_file))
            first = valkey.first_files(users_file, self._read)
            if self._has(valkey.SETTINGS):
                del first[valkey.SETTINGS]
            self.pending |= first

    def follow(self, successor: Successor) -> None:
        """Let clients and proxies use no chain before *successor*, unless a later one is known."""
        known = self._successor()
        if known is None or not (
            known.chain_id == successor.chain_id
            or known.supersedes(successor.chain_id, successor.link, succeeds=successor.succeeds)
        ):
            self.followed = successor
            self.pending[CHAIN] = chain_record.text_of(successor).encode()

    def note_origin(self, origin: str) -> None:
        """Remember that its cluster has this *origin*."""
        self.pending[ORIGIN] = f"{origin}\n".encode()

    def note_members(self, origin: str, peers: Collection[str]) -> None:
        """Note that the cluster of this *origin* now has members only at these addresses."""
        self._list_former(
            {
                peer: "" if served == origin and str(peer) not in peers else served
                for peer, served in self.former.items()
            }
        )

    def add(self, servers: Servers) -> None:
        """List the *servers* too."""
        self.text = listing(self.text, {**self.config.servers, **servers})

    def remove(self, uid: str, *, serves: str = "") -> None:
        """
        No longer list the server or proxy *uid*. A server's address becomes a former one.

        *serves* is the origin of the chain that the server still serves, if any.
        """
        self.removed.append(uid)
        if uid in self.proxies:
            self.list_proxies({name: each for name, each in self.proxies.items() if name != uid})
            return
        others = {name: each for name, each in self.config.servers.items() if name != uid}
        self._list_former({**self.former, self.config.server(uid).peer: serves})
        if not others:
            raise BadInputError(
                f"{uid} is the last server in {self.folder}: add a new one in the same command."
            )
        self.text = listing(self.text, others)

    def certify(self, uid: str, hosts: Sequence[str]) -> None:
        """Give the folder *uid* a new certificate for *hosts*."""
        try:
            pair = issue(Pair(self._read("ca.crt"), self._read("ca.key")), uid, hosts)
        except (TypeError, ValueError) as error:
            raise BadInputError(
                f"ca.crt and ca.key in {self.folder} do not belong together. With a CA of your "
                f"own, put server.crt and server.key into {self.folder / uid}."
            ) from error
        self.pending |= {f"{uid}/server.crt": pair.certificate, f"{uid}/server.key": pair.key}

    def certified(self, uid: str) -> list[str]:
        """Return the hosts in the saved certificate of the folder *uid*, if it has one."""
        certificate, key = (self.folder / uid / name for name in plan.CERTIFICATE)
        return hosts_of(read_pair(certificate, key)[0][0]) if certificate.exists() else []

    def certificate_problem(self, uids: Sequence[str] = ()) -> str | None:
        """Name a saved certificate that clients would refuse, among those of *uids*, or of all."""
        config = self.config
        ca = (config.tls or TlsFiles()).ca_file
        if ca is None or ca.parent != self.folder:
            return None
        for uid in uids or config.servers:
            folder = self.folder / (kubernetes.PODS if self.is_for_kubernetes else uid)
            certificate, key = (folder / name for name in plan.CERTIFICATE)
            host = config.server(uid).client.host.removesuffix(".")
            if why := why_untrusted(certificate, key, ca=ca, host=host):
                return (
                    f"Clients would refuse {certificate}: {why}. Replace it, or run "
                    f"'multipaxos setup {quoted(self.folder)} --renew'."
                )
        return None

    def save(self) -> list[str]:
        """Write all that is new or out of date, or nothing. Return the names of those files."""
        is_new = not os.path.lexists(self.folder / plan.CONFIG)
        for uid, hosts in (self.valkeys | self.hosts).items():
            if f"{uid}/server.crt" not in self.pending and not self.certified(uid):
                self.certify(uid, hosts)
        self._refuse_shared_names()
        wheel = self.wheel
        files = self.pending | {plan.CONFIG: self.text.encode()} | self._for_clients()
        files |= self._for_pods(files) if self.is_for_kubernetes else self._for_hosts(files, wheel)
        with ExitStack() as undo:
            changed = [n for n in files if _write(self.folder / n, files[n], undo, is_new=is_new)]
            undo.pop_all()
        with writing(self.folder, BadInputError):
            self._tidy(files, wheel)
        return [name for name in changed if Path(name).name != plan.REVISIONS]

    def _list_former(self, former: former_servers.FormerServers) -> None:
        if former != self.former:
            self.former = former
            self.pending[FORMER] = former_servers.written(former).encode()

    def _refuse_shared_names(self) -> None:
        taken = {plan.CLIENTS, "wheels", *map(str.lower, self.config.servers)}
        for name in self.proxies:
            if name.lower() in taken:
                raise BadInputError(f"Two folders would be called {name}: choose another name.")
            taken.add(name.lower())

    # ------------------------------------------------------------------------------ derived files

    def _for_clients(self) -> plan.Files:
        name = f"{plan.CLIENTS}/{plan.CONFIG}"
        if not (self.folder / name).exists():
            return {}
        load_config(self.folder / name, reads_password=False)
        text = listing(_text_in(self.folder / name), self.config.servers)
        ca = {f"{plan.CLIENTS}/ca.crt": self._read("ca.crt")} if self._has("ca.crt") else {}
        chain = {f"{plan.CLIENTS}/{each}": own for each, own in self._chain_record().items()}
        return {name: text.encode()} | ca | chain

    def _successor(self) -> Successor | None:
        """Return the newest chain that the folder knows of, if there was a recovery or restore."""
        return self.followed or chain_record.read_successor(self.folder / CHAIN)

    def _chain_record(self) -> plan.Files:
        """Return the files that keep this cluster's clients, and no others, from earlier chains."""
        if (successor := self._successor()) is None:
            return {}
        at = chain_record.addresses_of(one.client.endpoint for one in self.config.servers.values())
        return {
            CHAIN: chain_record.text_of(successor).encode(),
            CHAINS: chain_record.text_of_entries({successor: at}).encode(),
        }

    def _for_proxy(self, files: plan.Files) -> plan.Files:
        """Return the clients' configuration among *files*, and the files that it names."""
        folder, name = self.folder / plan.CLIENTS, f"{plan.CLIENTS}/{plan.CONFIG}"
        text = (files.get(name) or self._read(name)).decode()
        config = read_config(tomllib.loads(text), self.folder / name, reads_password=False)
        password, tls = tomllib.loads(text).get("client_password_file"), config.tls or TlsFiles()
        paths = (password and folder / password, tls.ca_file, tls.certificate_file, tls.key_file)
        names = [path.name for path in paths if path and path.parent == folder]
        given = {each: f"{plan.CLIENTS}/{each}" for each in names}
        own = {each: files.get(path) or self._read(path) for each, path in given.items()}
        return own | self._chain_record() | {plan.CONFIG: (DERIVED + text).encode()}

    def _for_server(self, uid: str) -> tuple[plan.Files, plan.Files]:
        """Return the files that the server *uid* reloads, and those that it reads at its start."""
        text, config = for_servers(self.text), self.config
        password = tomllib.loads(text).get("client_password_file")
        reloaded = self._originals(
            config.cluster_key_file, config.users_file, *_authorities(config)
        )
        reloaded |= {FORMER: self._read(FORMER)} if self._has(FORMER) else {}
        reloaded |= {name: self._read(f"{uid}/{name}") for name in plan.CERTIFICATE}
        at_start = self._originals(password and self.folder / password)
        return reloaded, at_start | {plan.CONFIG: text.encode()}

    def _for_hosts(self, shared: plan.Files, wheel: str) -> plan.Files:
        program = {wheel: self._read(wheel)} if wheel else {}
        files = {plan.REQUIREMENTS: plan.requirements_of(program.get(wheel))}
        program |= files
        users = "".join(self._originals(self.config.users_file))
        for name, proxy in self.proxies.items():
            if proxy.role == PROXY:
                own = plan.proxy_files(name, proxy, self._for_proxy(shared), wheel)
            else:
                own = valkey.host_files(
                    name, proxy, self._for_proxy(shared), self._read_for_keeper, wheel
                )
            files |= {f"{name}/{each}": contents for each, contents in (own | program).items()}
        for uid in self.hosts:
            own = plan.server_files(uid, *self._for_server(uid), wheel, users) | program
            old = f"{uid}/{plan.CONFIG}"
            if self._has(old) and DERIVED.encode() not in self._read(old):
                files[f"{old}.old"] = self._read(old)  # The operator may have edited it.
            files |= {f"{uid}/{name}": contents for name, contents in own.items()}
        revisions = self._revised(files)
        folders = ("", *(f"{name}/" for name in (*self.hosts, *self.proxies)))
        return files | {folder + plan.REVISIONS: revisions for folder in folders}

    def _read_for_keeper(self, name: str) -> bytes:
        is_edited = name == valkey.SETTINGS and name not in self.pending
        return (is_edited and valkey.with_named_files(self.folder)) or self._read(name)

    def _revised(self, files: plan.Files) -> bytes:
        return revised(self._read(plan.REVISIONS) if self._has(plan.REVISIONS) else b"", files)

    def _for_pods(self, files: plan.Files) -> plan.Files:
        reloaded, read_at_start = self._for_server(kubernetes.PODS)
        listed = {plan.REVISIONS: self._revised(reloaded | read_at_start)}
        own = (reloaded | listed, read_at_start, self._for_proxy(files))
        return listed | kubernetes.manifests(self.place(), self.config.servers, *own)

    def _tidy(self, files: plan.Files, wheel: str) -> None:
        """Delete the copies that are not among *files*, and move removed servers' folders aside."""
        outdated = [self.folder / uid / "admin.password" for uid in self.hosts]
        outdated += self._wheels_in(".", *self.hosts, *self.proxies) if wheel else ()
        for path in outdated:
            if path.relative_to(self.folder).as_posix() not in (*files, wheel):
                path.unlink(missing_ok=True)
        for uid in self.removed:
            if self._has(uid):
                shutil.rmtree(self.folder / f"{uid}.removed", ignore_errors=True)
                (self.folder / uid).rename(self.folder / f"{uid}.removed")

    # ---------------------------------------------------------------------------------- originals

    def _originals(self, *paths: Path | None) -> plan.Files:
        """Return those of *paths* that are at the folder's top. Any other is the host's affair."""
        names = [path.name for path in paths if path and path.parent == self.folder]
        return {name: self._read(name) for name in names}

    def _proxies_text(self) -> str:
        return decoded(self._read(PROXIES)).read() if self._has(PROXIES) else ""

    def _wheels_in(self, *folders: str) -> Iterator[Path]:
        for name in folders:
            yield from (self.folder / name).glob("multipaxos-*.whl")

    def _has(self, name: str) -> bool:
        return name in self.pending or (self.folder / name).exists()

    def _read(self, name: str) -> bytes:
        return self.pending[name] if name in self.pending else read_file(self.folder / name)


def read_file(path: Path) -> bytes:
    """Return the contents of *path*, or raise BadInputError."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error


def _authorities(config: Config) -> tuple[Path | None, ...]:
    tls = config.tls or TlsFiles()
    return tls.ca_file, tls.client_ca_file, tls.user_ca_file


def _text_in(path: Path) -> str:
    return read_user_text(path, "a configuration", length_max=CONFIG_LENGTH_MAX)


def _write(path: Path, contents: bytes, undo: ExitStack, *, is_new: bool) -> bool:
    """Write *path* unless it has these *contents*; return whether it changed."""
    if is_new and os.path.lexists(path) and path.suffix != ".whl":
        raise BadInputError(f"{path} cannot be written: File exists.")
    before = read_file(path) if path.exists() else None
    if before == contents:
        return False
    mode = plan.mode_of(path.name)
    with writing(path, BadInputError):
        if before is not None:
            mode &= path.stat().st_mode | 0o700  # The operator may have shut others out.
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir(0o700)
                undo.callback(parent.rmdir)
        with whole_file(path.resolve(), may_replace=True, failure=BadInputError) as file:
            file.write(contents)
        undo.callback(lambda: path.unlink() if before is None else path.write_bytes(before))
        path.chmod(mode)
    return True
