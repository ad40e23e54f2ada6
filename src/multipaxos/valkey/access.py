"""
Checks the access restrictions in ``valkey.conf``: ``bind``, ``port`` and TLS.

Valkey cannot enforce them, because clients connect to its keeper. The keeper never silently ignores
a restriction. It enforces it, or refuses the file, or warns if clients still need a password.

Only the users in the file are checked, and not those of a later ``ACL SETUSER``.
"""

import ssl
from contextlib import suppress
from ipaddress import ip_address

from multipaxos.configuration.address import Address
from multipaxos.trace import printable
from multipaxos.valkey.config_file import Directive
from multipaxos.valkey.settings import ValkeySettings

_ALL_ADDRESSES = {"*", "::*", "0.0.0.0", "::"}  # noqa: S104 - nothing listens here
_VERSIONS = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}
SUPPORTED_TLS_SETTINGS = ("tls-protocols", "tls-ciphers")


def check_access(settings: ValkeySettings, listen: Address, *, uses_tls: bool) -> str | None:
    """
    Raise ConfigError if the keeper would admit clients that Valkey would not.

    If those clients would still need a password, return a warning instead.
    """
    _check_tls(settings, uses_tls=uses_tls)
    bind = settings.last_directive("bind")
    port = settings.last_directive("port")
    open_users = _users_without_password(settings)
    is_open = any(open_users.values())
    if port and port.value == "0" and not _tls_port(settings):
        restriction = port
    elif bind and not _is_allowed_by_bind(listen.host, bind):
        is_protected = (
            "default" in open_users and _setting_value(settings, "protected-mode") != "no"
        )
        restriction = bind
        is_open = is_open and not is_protected
    else:
        return None
    problem = f"'{restriction.text()}' keeps out clients that can reach the keeper at {listen}"
    if is_open:
        user = printable(next(name for name, is_on in open_users.items() if is_on))
        remedy = "Set requirepass" if user == "default" else "Give that user one"
        raise restriction.error(
            f"{problem}, and they would need no password as the user {user}. {remedy}, or remove "
            "the line"
        )
    return f"{restriction.location}: {problem}. Choose the address with --listen"


def restrict_tls(context: ssl.SSLContext, settings: ValkeySettings) -> None:
    """Allow only the user's protocols and ciphers in *context*. Raises ConfigError."""
    if (protocols := settings.last_directive("tls-protocols")) and protocols.value:
        names = " ".join(protocols.arguments).lower().split()
        versions = [_VERSIONS[name] for name in names if name in _VERSIONS]
        if not versions:
            raise protocols.error("tls-protocols must allow TLSv1.2 or TLSv1.3")
        context.minimum_version = min(versions)
        context.maximum_version = max(versions)
    if (ciphers := settings.last_directive("tls-ciphers")) and ciphers.value:
        try:
            context.set_ciphers(ciphers.value)
        except ssl.SSLError as error:
            raise ciphers.error("tls-ciphers names no cipher that this host has") from error
    if (suites := settings.last_directive("tls-ciphersuites")) and suites.value:
        offered = {
            cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] == "TLSv1.3"
        }
        if not offered <= {*suites.value.split(":")}:
            raise suites.error("a keeper does not support tls-ciphersuites: remove the line")


def _check_tls(settings: ValkeySettings, *, uses_tls: bool) -> None:
    tls_port = _tls_port(settings)
    requirement = settings.last_directive("tls-auth-clients") or tls_port
    if requirement and _setting_value(settings, "tls-auth-clients") not in ("no", "optional"):
        default = ""
        if requirement is tls_port:
            default = "tls-port brings 'tls-auth-clients yes' by default, but "
        raise requirement.error(
            f"{default}a keeper cannot check clients' certificates. Give clients passwords, with "
            "requirepass or an aclfile, set 'tls-auth-clients no', and use --certificate for TLS"
        )
    if tls_port and not uses_tls and _setting_value(settings, "port") == "0":
        raise tls_port.error("tls-port with 'port 0' demands TLS: give the keeper --certificate")
    if uses_tls:
        restrict_tls(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings)


def _tls_port(settings: ValkeySettings) -> Directive | None:
    if _setting_value(settings, "tls-port") == "0":
        return None
    return settings.last_directive("tls-port")


def _setting_value(settings: ValkeySettings, name: str) -> str:
    directive = settings.last_directive(name)
    return directive.value.lower() if directive else ""


def _users_without_password(settings: ValkeySettings) -> dict[str, bool]:
    """Return the users that have ``nopass``, each with whether it is switched on."""
    password_rule = ">" if _setting_value(settings, "requirepass") else "nopass"
    rules_by_user: dict[str, tuple[str, ...]] = {"default": ("on", password_rule)}
    for directive in settings.directives:
        if directive.name == "user" and directive.arguments:
            rules_by_user[directive.arguments[0]] = directive.arguments[1:]
    users = {}
    for name, rules in rules_by_user.items():
        is_on = has_nopass = False
        for rule in map(str.lower, rules):  # The last rule wins.
            if rule in ("on", "off", "reset"):
                is_on = rule == "on"
            if rule in ("nopass", "resetpass", "reset") or rule.startswith((">", "#")):
                has_nopass = rule == "nopass"
        if has_nopass:
            users[name] = is_on
    return users


def _is_allowed_by_bind(host: str, bind: Directive) -> bool:
    with suppress(ValueError):
        if host == "localhost" or ip_address(host).is_loopback:
            return True
    bound_addresses = {address.removeprefix("-") for address in bind.arguments}
    return bool({host, *_ALL_ADDRESSES} & bound_addresses)
