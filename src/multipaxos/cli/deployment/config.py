"""Changes the text of a set-up's configuration, and keeps the operator's comments and layout."""

import tomllib
from collections.abc import Mapping
from typing import TypeAlias

from multipaxos.cli.toml_edits import edited
from multipaxos.configuration.config import ServerConfig

Servers: TypeAlias = Mapping[str, ServerConfig]

DERIVED = "# Made from the set-up's folder. A change here is overwritten.\n"


def listing(text: str, servers: Servers) -> str:
    """Return the configuration *text* with just these *servers*. Those that it has stay as is."""
    listed = tomllib.loads(text).get("servers", {})
    for uid, server in servers.items():
        if uid not in listed:
            addresses = {key: str(address) for key, address in server.addresses.items()}
            text = edited(text, ("servers", uid), addresses)
    for uid in listed:
        if uid not in servers:
            text = edited(text, ("servers", uid), None)
    return text


def for_servers(text: str) -> str:
    """Return the configuration *text* without the operator's login."""
    # Without a user, the password is the one that the servers ask for.
    return DERIVED + (without_login(text) if "client_user" in tomllib.loads(text) else text)


def without_login(text: str) -> str:
    """Return the configuration *text* without a user and a password."""
    for key in ("client_user", "client_password_file"):
        text = edited(text, (key,), None)
    return text
