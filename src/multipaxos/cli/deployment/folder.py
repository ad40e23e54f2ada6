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

from multipaxos.chain.successor_chains import SuccessorChain, origin_of
from multipaxos.cli.deployment import file_contents, kubernetes, valkey
from multipaxos.cli.deployment.config import (
    GENERATED_HEADER,
    ServerConfigs,
    config_for_servers,
    with_servers,
)
from multipaxos.cli.deployment.proxies import (
    PROXIES,
    PROXY,
    VALKEY,
    Proxies,
    parse_proxies,
    with_proxies,
)
from multipaxos.cli.deployment.revisions import append_revision
from multipaxos.cli.framework.atomic_files import write_atomically
from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.cli.framework.parameters import read_user_text
from multipaxos.client.discovery import chain_record
from multipaxos.configuration import former_servers
from multipaxos.configuration.advice import shell_quote
from multipaxos.configuration.certificates import CertificateAndKey, hosts_of, issue, why_untrusted
from multipaxos.configuration.cluster_key import read_keys
from multipaxos.configuration.config import Config, load_config, read_config
from multipaxos.configuration.pem import read_certificate_and_key, read_certificates
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.configuration.users import read_users
from multipaxos.text_file import text_reader

CONFIG_LENGTH_MAX = 2**20
CHAIN_FILE = chain_record.chain_file_path(Path(file_contents.CONFIG)).name
CHAINS_FILE = chain_record.chain_list_path(Path(CHAIN_FILE)).name
FORMER_SERVERS_FILE = former_servers.former_path(Path(file_contents.CONFIG)).name
ORIGIN_FILE = "cluster.origin"


def is_deployment_folder(folder: Path) -> bool:
    """Tell whether ``multipaxos setup`` has made *folder*."""
    return (folder / file_contents.CONFIG).exists() and any(
        (folder / name).exists()
        for name in ("ca.key", f"{file_contents.CLIENTS}/{file_contents.CONFIG}")
    )


def distribution_advice(path: Path) -> str:
    """Say how the changed file *path* gets to the servers."""
    if is_deployment_folder(path.parent):
        return f"Run 'multipaxos install {shell_quote(path.parent)}'"
    return "Copy the file to each server's host, in any order"


@dataclass
class Deployment:
    """
    The set-up in *folder*, whose configuration is *config_text*.

    Nothing changes on disk before :meth:`save`, which writes the *pending_files* files, and moves the
    folders of the *removed* servers aside.
    """

    folder: Path
    config_text: str
    pending_files: file_contents.Files = field(default_factory=dict)
    removed: list[str] = field(default_factory=list)
    former_peers: former_servers.FormerServers = field(default_factory=dict)
    """The servers that it has listed before."""
    pending_successor: SuccessorChain | None = None
    """The chain that :meth:`record_successor` has put among the pending files."""

    @classmethod
    def open(cls, folder: Path) -> Self:
        """Return the set-up in *folder*. Refuse originals that a server would refuse."""
        if not is_deployment_folder(folder):
            raise BadInputError(f"{folder} is not the folder that 'multipaxos setup' made.")
        config = load_config(folder / file_contents.CONFIG, reads_password=False)
        readers: dict[Path | None, Callable[[Path], object]] = {
            config.users_file: read_users,
            config.cluster_key_file: read_keys,
            **dict.fromkeys(_ca_files(config), read_certificates),
        }
        for path, read in readers.items():
            if path is not None and path.parent == folder:
                read(path)
        deployment = cls(folder, _read_config_text(folder / file_contents.CONFIG))
        deployment.former_peers = former_servers.read_former_servers(folder / file_contents.CONFIG)
        # Release 0.5.0 listed a later server only in that server's own folder.
        for path in sorted(folder.glob(f"*/{file_contents.CONFIG}")):
            uid = path.parent.name
            if uid not in (
                *config.servers,
                file_contents.CLIENTS,
            ) and GENERATED_HEADER not in _read_config_text(path):
                servers = load_config(path, reads_password=False).servers
                deployment.add_servers({uid: servers[uid]} if uid in servers else {})
        return deployment

    @property
    def config(self) -> Config:
        """The configuration."""
        path = self.folder / file_contents.CONFIG
        return read_config(tomllib.loads(self.config_text), path, reads_password=False)

    @property
    def is_for_kubernetes(self) -> bool:
        """Whether its servers are pods."""
        return self._has(kubernetes.KUSTOMIZATION)

    @property
    def origin(self) -> str:
        """The origin of the cluster that it has had; empty if none is known."""
        if self._has(ORIGIN_FILE):
            return self._read(ORIGIN_FILE).decode(errors="replace").strip()
        successor = self._successor()
        return origin_of(successor.chain_id) if successor else ""

    @property
    def server_host_names(self) -> dict[str, list[str]]:
        """The names that each certificate must have, by its folder."""
        if self.is_for_kubernetes:
            return {kubernetes.PODS: self.kubernetes_target().host_names}
        return {uid: [server.client.host] for uid, server in self.config.servers.items()}

    @property
    def wheel(self) -> str:
        """The name of the wheel that hosts are to run; empty if they keep what they have."""
        pending_wheels = [
            name for name in self.pending_files if file_contents.WHEEL.fullmatch(name)
        ]
        names = pending_wheels or [path.name for path in self._wheels_in(".")]
        if len(names) > 1:
            raise BadInputError(f"{self.folder} has several wheels: choose one with --wheel.")
        return "".join(names)

    @property
    def proxies(self) -> Proxies:
        """The proxies that it installs."""
        return parse_proxies(self._proxies_text())

    @property
    def valkey_host_names(self) -> dict[str, list[str]]:
        """The names that the certificate of each Valkey must have, by its folder."""
        return {name: [proxy.host] for name, proxy in self.proxies.items() if proxy.role == VALKEY}

    def host_of(self, name: str) -> str:
        """Return the host of the server or proxy *name*."""
        return (
            self.proxies[name].host if name in self.proxies else self.config.server(name).peer.host
        )

    def kubernetes_target(self) -> kubernetes.KubernetesTarget:
        """Return where its pods are."""
        return kubernetes.KubernetesTarget.from_kustomization(self._read(kubernetes.KUSTOMIZATION))

    def set_proxies(self, proxies: Proxies) -> None:
        """List just these *proxies*."""
        text = with_proxies(self._proxies_text(), proxies)
        self.pending_files[PROXIES] = text.encode(errors="surrogateescape")
        if self.valkey_host_names and not self._has(valkey.PASSWORD):
            users_file = "".join(self._read_source_files(self.config.users_file))
            initial_files = valkey.initial_files(users_file, self._read)
            if self._has(valkey.SETTINGS):
                del initial_files[valkey.SETTINGS]
            self.pending_files |= initial_files

    def record_successor(self, successor: SuccessorChain) -> None:
        """Let clients and proxies use no chain before *successor*, unless a later one is known."""
        recorded = self._successor()
        if recorded is None or not (
            recorded.chain_id == successor.chain_id
            or recorded.supersedes(successor.chain_id, successor.link, succeeds=successor.succeeds)
        ):
            self.pending_successor = successor
            self.pending_files[CHAIN_FILE] = chain_record.encode_successor(successor).encode()

    def record_origin(self, origin: str) -> None:
        """Remember that its cluster has this *origin*."""
        self.pending_files[ORIGIN_FILE] = f"{origin}\n".encode()

    def record_members(self, origin: str, peers: Collection[str]) -> None:
        """Note that the cluster of this *origin* now has members only at these addresses."""
        self._set_former_peers(
            {
                peer: "" if served == origin and str(peer) not in peers else served
                for peer, served in self.former_peers.items()
            }
        )

    def add_servers(self, servers: ServerConfigs) -> None:
        """List the *servers* too."""
        self.config_text = with_servers(self.config_text, {**self.config.servers, **servers})

    def remove(self, uid: str, *, served_origin: str = "") -> None:
        """
        No longer list the server or proxy *uid*. A server's address becomes a former one.

        *served_origin* is the origin of the chain that the server still serves, if any.
        """
        self.removed.append(uid)
        if uid in self.proxies:
            self.set_proxies({name: entry for name, entry in self.proxies.items() if name != uid})
            return
        others = {name: entry for name, entry in self.config.servers.items() if name != uid}
        self._set_former_peers({**self.former_peers, self.config.server(uid).peer: served_origin})
        if not others:
            raise BadInputError(
                f"{uid} is the last server in {self.folder}: add a new one in the same command."
            )
        self.config_text = with_servers(self.config_text, others)

    def issue_certificate(self, uid: str, hosts: Sequence[str]) -> None:
        """Give the folder *uid* a new certificate for *hosts*."""
        try:
            pair = issue(CertificateAndKey(self._read("ca.crt"), self._read("ca.key")), uid, hosts)
        except (TypeError, ValueError) as error:
            raise BadInputError(
                f"ca.crt and ca.key in {self.folder} do not belong together. With a CA of your "
                f"own, put server.crt and server.key into {self.folder / uid}."
            ) from error
        self.pending_files |= {f"{uid}/server.crt": pair.certificate, f"{uid}/server.key": pair.key}

    def certificate_hosts(self, uid: str) -> list[str]:
        """Return the hosts in the saved certificate of the folder *uid*, if it has one."""
        certificate, key = (self.folder / uid / name for name in file_contents.CERTIFICATE)
        return (
            hosts_of(read_certificate_and_key(certificate, key)[0][0])
            if certificate.exists()
            else []
        )

    def certificate_problem(self, uids: Sequence[str] = ()) -> str | None:
        """Name a saved certificate that clients would refuse, among those of *uids*, or of all."""
        config = self.config
        ca = (config.tls or TlsFiles()).ca_file
        if ca is None or ca.parent != self.folder:
            return None
        for uid in uids or config.servers:
            folder = self.folder / (kubernetes.PODS if self.is_for_kubernetes else uid)
            certificate, key = (folder / name for name in file_contents.CERTIFICATE)
            host = config.server(uid).client.host.removesuffix(".")
            if why := why_untrusted(certificate, key, ca=ca, host=host):
                return (
                    f"Clients would refuse {certificate}: {why}. Replace it, or run "
                    f"'multipaxos setup {shell_quote(self.folder)} --renew'."
                )
        return None

    def save(self) -> list[str]:
        """Write all that is new or out of date, or nothing. Return the names of those files."""
        is_new = not os.path.lexists(self.folder / file_contents.CONFIG)
        for uid, hosts in (self.valkey_host_names | self.server_host_names).items():
            if f"{uid}/server.crt" not in self.pending_files and not self.certificate_hosts(uid):
                self.issue_certificate(uid, hosts)
        self._refuse_duplicate_names()
        wheel = self.wheel
        files = (
            self.pending_files
            | {file_contents.CONFIG: self.config_text.encode()}
            | self._client_files()
        )
        files |= (
            self._pod_files(files) if self.is_for_kubernetes else self._host_files(files, wheel)
        )
        with ExitStack() as undo:
            changed = [n for n in files if _write(self.folder / n, files[n], undo, is_new=is_new)]
            undo.pop_all()
        with report_write_errors(self.folder, BadInputError):
            self._remove_outdated(files, wheel)
        return [name for name in changed if Path(name).name != file_contents.REVISIONS]

    def _set_former_peers(self, former: former_servers.FormerServers) -> None:
        if former != self.former_peers:
            self.former_peers = former
            self.pending_files[FORMER_SERVERS_FILE] = former_servers.format_former_servers(
                former
            ).encode()

    def _refuse_duplicate_names(self) -> None:
        taken = {file_contents.CLIENTS, "wheels", *map(str.lower, self.config.servers)}
        for name in self.proxies:
            if name.lower() in taken:
                raise BadInputError(f"Two folders would be called {name}: choose another name.")
            taken.add(name.lower())

    # ------------------------------------------------------------------------------ derived files

    def _client_files(self) -> file_contents.Files:
        name = f"{file_contents.CLIENTS}/{file_contents.CONFIG}"
        if not (self.folder / name).exists():
            return {}
        load_config(self.folder / name, reads_password=False)
        text = with_servers(_read_config_text(self.folder / name), self.config.servers)
        ca = (
            {f"{file_contents.CLIENTS}/ca.crt": self._read("ca.crt")} if self._has("ca.crt") else {}
        )
        chain = {
            f"{file_contents.CLIENTS}/{file_name}": contents
            for file_name, contents in self._chain_record().items()
        }
        return {name: text.encode()} | ca | chain

    def _successor(self) -> SuccessorChain | None:
        """Return the newest chain that the folder knows of, if there was a recovery or restore."""
        return self.pending_successor or chain_record.read_successor(self.folder / CHAIN_FILE)

    def _chain_record(self) -> file_contents.Files:
        """Return the files that keep this cluster's clients, and no others, from earlier chains."""
        if (successor := self._successor()) is None:
            return {}
        addresses = chain_record.format_addresses(
            server.client.endpoint for server in self.config.servers.values()
        )
        return {
            CHAIN_FILE: chain_record.encode_successor(successor).encode(),
            CHAINS_FILE: chain_record.encode_entries({successor: addresses}).encode(),
        }

    def _proxy_files(self, files: file_contents.Files) -> file_contents.Files:
        """Return the clients' configuration among *files*, and the files that it names."""
        folder, name = (
            self.folder / file_contents.CLIENTS,
            f"{file_contents.CLIENTS}/{file_contents.CONFIG}",
        )
        text = (files.get(name) or self._read(name)).decode()
        config = read_config(tomllib.loads(text), self.folder / name, reads_password=False)
        password, tls = tomllib.loads(text).get("client_password_file"), config.tls or TlsFiles()
        paths = (password and folder / password, tls.ca_file, tls.certificate_file, tls.key_file)
        names = [path.name for path in paths if path and path.parent == folder]
        sources = {file_name: f"{file_contents.CLIENTS}/{file_name}" for file_name in names}
        referenced_files = {
            file_name: files.get(path) or self._read(path) for file_name, path in sources.items()
        }
        return (
            referenced_files
            | self._chain_record()
            | {file_contents.CONFIG: (GENERATED_HEADER + text).encode()}
        )

    def _server_files(self, uid: str) -> tuple[file_contents.Files, file_contents.Files]:
        """Return the files that the server *uid* reloads, and those that it reads at its start."""
        text, config = config_for_servers(self.config_text), self.config
        password = tomllib.loads(text).get("client_password_file")
        reloaded = self._read_source_files(
            config.cluster_key_file, config.users_file, *_ca_files(config)
        )
        reloaded |= (
            {FORMER_SERVERS_FILE: self._read(FORMER_SERVERS_FILE)}
            if self._has(FORMER_SERVERS_FILE)
            else {}
        )
        reloaded |= {name: self._read(f"{uid}/{name}") for name in file_contents.CERTIFICATE}
        at_start = self._read_source_files(password and self.folder / password)
        return reloaded, at_start | {file_contents.CONFIG: text.encode()}

    def _host_files(self, shared: file_contents.Files, wheel: str) -> file_contents.Files:
        program = {wheel: self._read(wheel)} if wheel else {}
        files = {file_contents.REQUIREMENTS: file_contents.requirements_of(program.get(wheel))}
        program |= files
        users = "".join(self._read_source_files(self.config.users_file))
        for name, proxy in self.proxies.items():
            if proxy.role == PROXY:
                host_files = file_contents.proxy_files(
                    name, proxy, self._proxy_files(shared), wheel
                )
            else:
                host_files = valkey.host_files(
                    name, proxy, self._proxy_files(shared), self._read_for_valkey, wheel
                )
            files |= {
                f"{name}/{file_name}": contents
                for file_name, contents in (host_files | program).items()
            }
        for uid in self.server_host_names:
            host_files = (
                file_contents.server_files(uid, *self._server_files(uid), wheel, users) | program
            )
            old = f"{uid}/{file_contents.CONFIG}"
            if self._has(old) and GENERATED_HEADER.encode() not in self._read(old):
                files[f"{old}.old"] = self._read(old)  # The operator may have edited it.
            files |= {f"{uid}/{name}": contents for name, contents in host_files.items()}
        revisions = self._updated_revisions(files)
        folders = ("", *(f"{name}/" for name in (*self.server_host_names, *self.proxies)))
        return files | {folder + file_contents.REVISIONS: revisions for folder in folders}

    def _read_for_valkey(self, name: str) -> bytes:
        is_edited = name == valkey.SETTINGS and name not in self.pending_files
        return (is_edited and valkey.inline_included_files(self.folder)) or self._read(name)

    def _updated_revisions(self, files: file_contents.Files) -> bytes:
        return append_revision(
            self._read(file_contents.REVISIONS) if self._has(file_contents.REVISIONS) else b"",
            files,
        )

    def _pod_files(self, files: file_contents.Files) -> file_contents.Files:
        reloaded, read_at_start = self._server_files(kubernetes.PODS)
        revisions = {file_contents.REVISIONS: self._updated_revisions(reloaded | read_at_start)}
        file_groups = (reloaded | revisions, read_at_start, self._proxy_files(files))
        return revisions | kubernetes.manifests(
            self.kubernetes_target(), self.config.servers, *file_groups
        )

    def _remove_outdated(self, files: file_contents.Files, wheel: str) -> None:
        """Delete the copies that are not among *files*, and move removed servers' folders aside."""
        outdated = [self.folder / uid / "admin.password" for uid in self.server_host_names]
        outdated += self._wheels_in(".", *self.server_host_names, *self.proxies) if wheel else ()
        for path in outdated:
            if path.relative_to(self.folder).as_posix() not in (*files, wheel):
                path.unlink(missing_ok=True)
        for uid in self.removed:
            if self._has(uid):
                shutil.rmtree(self.folder / f"{uid}.removed", ignore_errors=True)
                (self.folder / uid).rename(self.folder / f"{uid}.removed")

    # ---------------------------------------------------------------------------------- originals

    def _read_source_files(self, *paths: Path | None) -> file_contents.Files:
        """Return those of *paths* that are at the folder's top. Any other is the host's affair."""
        names = [path.name for path in paths if path and path.parent == self.folder]
        return {name: self._read(name) for name in names}

    def _proxies_text(self) -> str:
        return text_reader(self._read(PROXIES)).read() if self._has(PROXIES) else ""

    def _wheels_in(self, *folders: str) -> Iterator[Path]:
        for name in folders:
            yield from (self.folder / name).glob("multipaxos-*.whl")

    def _has(self, name: str) -> bool:
        return name in self.pending_files or (self.folder / name).exists()

    def _read(self, name: str) -> bytes:
        return (
            self.pending_files[name]
            if name in self.pending_files
            else read_file(self.folder / name)
        )


def read_file(path: Path) -> bytes:
    """Return the contents of *path*, or raise BadInputError."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error


def _ca_files(config: Config) -> tuple[Path | None, ...]:
    tls = config.tls or TlsFiles()
    return tls.ca_file, tls.client_ca_file, tls.user_ca_file


def _read_config_text(path: Path) -> str:
    return read_user_text(path, "a configuration", length_max=CONFIG_LENGTH_MAX)


def _write(path: Path, contents: bytes, undo: ExitStack, *, is_new: bool) -> bool:
    """Write *path* unless it has these *contents*; return whether it changed."""
    if is_new and os.path.lexists(path) and path.suffix != ".whl":
        raise BadInputError(f"{path} cannot be written: File exists.")
    before = read_file(path) if path.exists() else None
    if before == contents:
        return False
    mode = file_contents.file_mode(path.name)
    with report_write_errors(path, BadInputError):
        if before is not None:
            mode &= path.stat().st_mode | 0o700  # The operator may have shut others out.
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir(0o700)
                undo.callback(parent.rmdir)
        with write_atomically(path.resolve(), may_replace=True, failure=BadInputError) as file:
            file.write(contents)
        undo.callback(lambda: path.unlink() if before is None else path.write_bytes(before))
        path.chmod(mode)
    return True
