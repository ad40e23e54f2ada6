"""
The settings that keep clients out, and that Valkey cannot enforce because they reach the keeper.

None is just ignored. The keeper obeys it, or refuses the file, or warns if a login is still needed.
"""

import ssl
from contextlib import suppress
from ipaddress import ip_address

from multipaxos.configuration.address import Address
from multipaxos.trace import printable
from multipaxos.valkey.config_file import Directive
from multipaxos.valkey.settings import Settings

_ALL_ADDRESSES = {"*", "::*", "0.0.0.0", "::"}  # noqa: S104 - nothing listens here
_VERSIONS = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}
OBEYED_WITH_TLS = ("tls-protocols", "tls-ciphers")


def check_access(settings: Settings, listen: Address, *, uses_tls: bool) -> str | None:
    """Raise ConfigError if the keeper would admit clients that Valkey would not; or warn."""
    _check_tls(settings, uses_tls=uses_tls)
    bind, port = settings.last("bind"), settings.last("port")
    open_users = _without_password(settings)
    is_open = any(open_users.values())
    if port and port.value == "0" and not _tls_port(settings):
        narrower = port
    elif bind and not _is_within(listen.host, bind):
        is_protected = "default" in open_users and _value(settings, "protected-mode") != "no"
        narrower, is_open = bind, is_open and not is_protected
    else:
        return None
    said = f"'{narrower.text()}' keeps out clients that can reach the keeper at {listen}"
    if is_open:
        user = printable(next(name for name, is_on in open_users.items() if is_on))
        remedy = "Set requirepass" if user == "default" else "Give that user one"
        raise narrower.refused(
            f"{said}, and they would need no password as the user {user}. {remedy}, or remove "
            "the line"
        )
    return f"{narrower.place}: {said}. Choose the address with --listen"


def restrict_tls(context: ssl.SSLContext, settings: Settings) -> None:
    """Allow only the user's protocols and ciphers in *context*. Raises ConfigError."""
    if (protocols := settings.last("tls-protocols")) and protocols.value:
        names = " ".join(protocols.arguments).lower().split()
        if not (versions := [_VERSIONS[name] for name in names if name in _VERSIONS]):
            raise protocols.refused("tls-protocols must allow TLSv1.2 or TLSv1.3")
        context.minimum_version, context.maximum_version = min(versions), max(versions)
    if (ciphers := settings.last("tls-ciphers")) and ciphers.value:
        try:
            context.set_ciphers(ciphers.value)
        except ssl.SSLError as error:
            raise ciphers.refused("tls-ciphers names no cipher that this host has") from error
    if (suites := settings.last("tls-ciphersuites")) and suites.value:
        offered = {one["name"] for one in context.get_ciphers() if one["protocol"] == "TLSv1.3"}
        if not offered <= {*suites.value.split(":")}:
            raise suites.refused("a keeper cannot obey tls-ciphersuites: remove the line")


def _check_tls(settings: Settings, *, uses_tls: bool) -> None:
    tls_port = _tls_port(settings)
    demand = settings.last("tls-auth-clients") or tls_port
    if demand and _value(settings, "tls-auth-clients") not in ("no", "optional"):
        default = "tls-port brings 'tls-auth-clients yes' by default, but " * (demand is tls_port)
        raise demand.refused(
            f"{default}a keeper cannot check clients' certificates. Give clients passwords, with "
            "requirepass or an aclfile, set 'tls-auth-clients no', and use --certificate for TLS"
        )
    if tls_port and not uses_tls and _value(settings, "port") == "0":
        raise tls_port.refused("tls-port with 'port 0' demands TLS: give the keeper --certificate")
    if uses_tls:
        restrict_tls(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings)


def _tls_port(settings: Settings) -> Directive | None:
    return None if _value(settings, "tls-port") == "0" else settings.last("tls-port")


def _value(settings: Settings, name: str) -> str:
    return found.value.lower() if (found := settings.last(name)) else ""


def _without_password(settings: Settings) -> dict[str, bool]:
    """Return the users that have ``nopass``, each with whether it is switched on."""
    rules_of: dict[str, tuple[str, ...]] = {
        "default": ("on", ">" if _value(settings, "requirepass") else "nopass")
    }
    for directive in settings.given:
        if directive.name == "user" and directive.arguments:
            rules_of[directive.arguments[0]] = directive.arguments[1:]
    users = {}
    for name, rules in rules_of.items():
        is_on = has_nopass = False
        for rule in map(str.lower, rules):  # The last rule wins.
            if rule in ("on", "off", "reset"):
                is_on = rule == "on"
            if rule in ("nopass", "resetpass", "reset") or rule.startswith((">", "#")):
                has_nopass = rule == "nopass"
        if has_nopass:
            users[name] = is_on
    return users


def _is_within(host: str, bind: Directive) -> bool:
    with suppress(ValueError):
        if host == "localhost" or ip_address(host).is_loopback:
            return True
    return bool({host, *_ALL_ADDRESSES} & {each.removeprefix("-") for each in bind.arguments})
