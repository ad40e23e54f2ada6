"""Edits ``cluster.toml``, keeping the operator's comments and layout."""

import tomllib
from collections.abc import Mapping
from typing import TypeAlias

from multipaxos.cli.framework.toml_edits import edit_toml
from multipaxos.configuration.config import ServerConfig

ServerConfigs: TypeAlias = Mapping[str, ServerConfig]

GENERATED_HEADER = "# Made from the set-up's folder. A change here is overwritten.\n"


def with_servers(text: str, servers: ServerConfigs) -> str:
    """Return the configuration *text* with just these *servers*. Existing entries are unchanged."""
    listed = tomllib.loads(text).get("servers", {})
    for uid, server in servers.items():
        if uid not in listed:
            addresses = {key: str(address) for key, address in server.addresses.items()}
            text = edit_toml(text, ("servers", uid), addresses)
    for uid in listed:
        if uid not in servers:
            text = edit_toml(text, ("servers", uid), None)
    return text


def config_for_servers(text: str) -> str:
    """Return the configuration *text* without the operator's login."""
    # Without a user, the password is the shared one, which the servers need to check logins.
    if "client_user" in tomllib.loads(text):
        text = without_login(text)
    return GENERATED_HEADER + text


def without_login(text: str) -> str:
    """Return the configuration *text* without a user and a password."""
    for key in ("client_user", "client_password_file"):
        text = edit_toml(text, (key,), None)
    return text
