"""Changes the text of a set-up's configuration, and keeps the operator's comments and layout."""

import re
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, TypeAlias

from multipaxos.cli.entry import BadInputError
from multipaxos.configuration.config import ServerConfig, tables_of

Servers: TypeAlias = Mapping[str, ServerConfig]

DERIVED = "# Made from the set-up's folder. A change here is overwritten.\n"
LOGIN = ("client_user", "client_password_file")


def listing(text: str, servers: Servers) -> str:
    """Return the configuration *text* with just these *servers*. Those that it has stay as is."""
    wanted = tomllib.loads(text)
    listed = wanted.setdefault("servers", {})
    added = tables_of(server for uid, server in servers.items() if uid not in listed)
    for uid in listed.keys() - servers.keys():
        del listed[uid]
        table = rf"^\n?[ \t]*\[servers\.{re.escape(uid)}\].*(\n(\s*#.*\n)*\s*\w.*)*\n?"
        text = re.sub(table, "", text, flags=re.MULTILINE)
    listed |= tomllib.loads(added).get("servers", {})
    return _checked(text + added, wanted, "each server as a table, such as [servers.A]")


def for_servers(text: str) -> str:
    """Return the configuration *text* without the operator's login."""
    wanted = tomllib.loads(text)
    # Without a user, the password is the one that the servers ask for.
    for key in LOGIN if "client_user" in wanted else ():
        wanted.pop(key, None)
        text = re.sub(rf"^[ \t]*{key}\b.*\n", "", text, flags=re.MULTILINE)
    return DERIVED + _checked(text, wanted, f"{' and '.join(LOGIN)} on plain lines of their own")


def _checked(text: str, wanted: Mapping[str, Any], layout: str) -> str:
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(text) == wanted:
            return text
    raise BadInputError(f"The set-up's cluster.toml cannot be changed as it is: write {layout}.")
