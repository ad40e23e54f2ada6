"""Builds Valkey's configuration from the user's file and what its keeper needs."""

import hashlib
import os
import re
import secrets
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from multipaxos.valkey.config_file import (
    Directive,
    expand_include,
    quote_argument,
    read_acl_file,
    read_directives,
)

KEEPER_USER = "multipaxos-keeper"
"""The user as which the keeper logs in at its Valkey."""
SOCKET_NAME = "valkey.sock"
FOREVER_SECONDS = 2_000_000
"""Longer than anything waits. Valkey counts it in milliseconds, which must fit into 32 bits."""
PING_PERIOD = "repl-ping-replica-period"
NO_PINGS = str(FOREVER_SECONDS // 2)
NEEDED_COMMANDS = ("acl", "auth", "client", "config", "psync", "replconf", "replicaof", "role")
REFUSED_COMMANDS = ("slaveof", "failover", "shutdown", "migrate")
"""The commands that the keeper refuses to pass on from clients."""
PROPAGATED_COMMANDS = """del unlink set pexpireat persist select multi exec ping lpop rpop lmove
    rpoplpush srem zpopmin zpopmax hset hsetex hdel hpexpireat hpersist xclaim xgroup xdel xack
    xtrim xsetid xidmprecord""".split()  # noqa: SIM905 - a list would take a line for each
"""Valkey writes these names into its replication stream, even if the commands were renamed."""

_MANAGED_SETTINGS: dict[str, dict[str, object]] = {
    "clients connect through multipaxos": {
        "port": 0,
        "unixsocketperm": 700,
        **dict.fromkeys(("bind", "bind-source-addr", "unixsocket", "unixsocketgroup")),
        **dict.fromkeys(("tls-port", "tls-replication", "rdma-port", "cluster-enabled")),
    },
    "multipaxos terminates TLS, with --certificate": dict.fromkeys(
        (
            "tls-auth-clients",
            "tls-auth-clients-user",
            "tls-protocols",
            "tls-ciphers",
            "tls-ciphersuites",
        )
    ),
    "the data is kept in the cluster": {
        "save": "",
        "appendonly": "no",
        "rdb-del-sync-files": "yes",
        **dict.fromkeys(("dir", "dbfilename")),
    },
    "multipaxos does the replication": {
        # Without a backlog, a write would not advance the replication offset.
        "repl-backlog-ttl": 0,
        "repl-timeout": FOREVER_SECONDS,
        PING_PERIOD: NO_PINGS,
        "repl-diskless-sync": "no",
        # A replica would otherwise skip a write that it cannot apply.
        "propagation-error-behavior": "panic",
        "shutdown-timeout": 0,
        **dict.fromkeys(("replicaof", "slaveof", "repl-ping-slave-period")),
        **dict.fromkeys(("masterauth", "masteruser", "primaryauth", "primaryuser")),
        **dict.fromkeys(("min-replicas-to-write", "min-slaves-to-write")),
        "min-replicas-max-lag": 10,
        "min-slaves-max-lag": None,
        **dict.fromkeys(("replica-ignore-maxmemory", "slave-ignore-maxmemory")),
        **dict.fromkeys(("dual-channel-replication-enabled", "import-mode")),
    },
    "it would change one Valkey and not the others": {
        **dict.fromkeys(("enable-debug-command", "enable-module-command")),
        "enable-protected-configs": None,
    },
    "multipaxos runs Valkey and prints its log": {
        **dict.fromkeys(("daemonize", "supervised", "pidfile", "logfile")),
    },
}
"""The settings that the keeper controls, grouped by reason. None keeps Valkey's default."""

FIXED_REASONS = {name: reason for reason, names in _MANAGED_SETTINGS.items() for name in names}
"""For each managed setting, why a user cannot change it."""
FIXED_VALUES = {
    name: str(value)
    for group in _MANAGED_SETTINGS.values()
    for name, value in group.items()
    if value is not None
}
"""The managed settings that the keeper sets explicitly."""

_WITHOUT_EFFECT = {
    r"tls-.*": "multipaxos terminates TLS, with --certificate",
    r"tcp-keepalive|socket-mark-id|mptcp|rdma-.*": "clients connect through multipaxos",
    r"(replica|slave)-(read-only|serve-stale-data|priority|announce.*)": "only the primary serves",
    r"shutdown-on-sig(int|term)": "multipaxos stops Valkey",
}
"""Patterns of settings that the keeper omits. A client may set them, to no effect."""
_DEFAULTS = (
    "loglevel warning",
    "repl-backlog-size 64kb",  # It counts towards maxmemory, and we never ask for it.
    "crash-memcheck-enabled no",  # It would keep a crashed Valkey from ending for minutes.
)


@dataclass(kw_only=True)
class ValkeySettings:
    """The user's configuration."""

    directives: list[Directive] = field(default_factory=list)
    """All its directives, with those of the included files in their place."""
    effective_directives: list[Directive] = field(default_factory=list)
    """The directives that Valkey gets."""
    ignored: dict[str, str] = field(default_factory=dict)
    """The user's settings that are overridden, each with the reason."""
    directory: Path = field(default_factory=Path.cwd)
    """What the file's relative paths refer to: as in Valkey, its ``dir`` or the current one."""
    info_command_name: str = "INFO"
    """The name under which the keeper can call INFO."""

    def last_directive(self, name: str) -> Directive | None:
        """Return the user's last directive for the setting *name*, which overrides earlier ones."""
        for directive in reversed(self.directives):
            if directive.name == name:
                return directive
        return None

    def text(self, *, socket: Path, password: str) -> str:
        """Return the whole configuration of a Valkey at which the keeper has this *password*."""
        digest = hashlib.sha256(password.encode()).hexdigest()
        lines = [
            *_DEFAULTS,
            *(directive.text() for directive in self.effective_directives),
            *(f"{name} {quote_argument(value)}" for name, value in FIXED_VALUES.items()),
            "client-output-buffer-limit replica 0 0 0",
            f"unixsocket {quote_argument(socket)}",
            f"user {KEEPER_USER} on #{digest} ~* &* +@all",
        ]
        return "\n".join(lines) + "\n"

    def rewrite_log_line(self, line: str) -> str:
        """Make a *line* of Valkey's log refer to the user's file, and redact passwords."""
        if line.startswith("Reading the configuration file, at line"):
            return ""  # That number is not the user's, and the next line quotes the directive.
        if match := re.search(r">>> '(.*)'|Unused Module Configuration: (\S+)", line):
            return self._locate_directive(match[1] or match[2] or "")
        match = re.search(r"user declaration '(.*)':", line)
        if match is None:
            match = re.search(r"ACL rule '(.*)' for the user", line)
        if match is None:
            return line
        # A mistyped rule may be a password, unless it is about commands or keys.
        rule = match[1]
        if not rule.startswith(("+", "-", "~", "%", "&")):
            line = line.replace(f"'{rule}'", "'...'")
        locations = [
            directive.location
            for directive in self.effective_directives
            if directive.name == "user" and rule in directive.arguments
        ]
        return ": ".join([*locations[:1], line])

    def _locate_directive(self, text: str) -> str:
        directives = self.effective_directives
        matches = [directive for directive in directives if directive.text() == text]
        if not matches:
            name, _, _ = text.partition(" ")
            matches = [directive for directive in directives if directive.name == name]
        if not matches:
            return "a line of the configuration is wrong:"
        directive = matches[0]
        value = " ".join(directive.arguments)
        if not value:
            return f"{directive.location}:"
        # Anything but a size or a boolean may be a password.
        safe_value = value if re.fullmatch(r"\d+[kmg]b?|yes|no", value) else "..."
        return f"{directive.location}: {directive.name} {safe_value}"


def read_settings(path: Path | None) -> ValkeySettings:
    """Read the file at *path* and those that it names. Raises ConfigError."""
    settings = ValkeySettings()
    if path is not None:
        settings.directives += _with_includes(settings, path, depth=0)
    # Valkey takes users from an aclfile or from its configuration, where ours is, not from both.
    if (aclfile := settings.last_directive("aclfile")) and aclfile.value:
        acl_path = _require_readable(settings.directory / aclfile.value, aclfile)
        settings.directives += read_acl_file(acl_path)
    for directive in settings.directives:
        if reason := _why_ignored(directive.name):
            settings.ignored[directive.name] = reason
        elif directive.name != "aclfile":
            settings.effective_directives.append(_adapt_directive(settings, directive))
    return settings


def _with_includes(settings: ValkeySettings, path: Path, *, depth: int) -> Iterator[Directive]:
    for directive in read_directives(path, depth=depth):
        if directive.name == "dir":
            settings.directory /= directive.value
        if directive.name == "include":
            for included in expand_include(settings.directory, directive.value):
                _require_readable(included, directive)
                yield from _with_includes(settings, included, depth=depth + 1)
        else:
            yield directive


def _require_readable(path: Path, named_by: Directive) -> Path:
    if not os.access(path, os.R_OK):
        raise named_by.error(f"cannot read {path}")
    return path


def _why_ignored(name: str) -> str | None:
    reasons = (why for pattern, why in _WITHOUT_EFFECT.items() if re.fullmatch(pattern, name))
    return FIXED_REASONS.get(name) or next(reasons, None)


def _adapt_directive(settings: ValkeySettings, directive: Directive) -> Directive:
    """Return the directive that does the same in a Valkey under a keeper, or raise ConfigError."""
    match directive.name, *directive.arguments:
        case "loadmodule", module, *options:
            return directive._replace(arguments=(str(settings.directory / module), *options))
        case "user", name, *_ if name == KEEPER_USER:
            raise directive.error(f"multipaxos needs the user {KEEPER_USER} for itself")
        case "maxclients", "1" | "2":
            raise directive.error("maxclients must be higher: multipaxos takes two connections")
        case "client-output-buffer-limit", *arguments if {"replica", "slave"} & {*arguments}:
            settings.ignored[f"{directive.name} replica"] = FIXED_REASONS["replicaof"]
        case "rename-command", old, _ if old.lower() in (*NEEDED_COMMANDS, *PROPAGATED_COMMANDS):
            raise directive.error(
                f"multipaxos needs the command {old}. To forbid it to clients, take it from "
                f"their users, as in 'user default on ... -{old.lower()}'"
            )
        case "rename-command", old, new if new and old.lower() in REFUSED_COMMANDS:
            settings.ignored[f"rename-command {old}"] = "that command is refused under any name"
            return directive._replace(arguments=(old, ""))
        case "rename-command", old, new if old.lower() == "info":
            settings.info_command_name = new or secrets.token_hex(16)
            return directive._replace(arguments=(old, settings.info_command_name))
    return directive
