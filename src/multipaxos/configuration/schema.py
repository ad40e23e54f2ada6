"""The keys of the configuration file, with their types and ranges."""

from dataclasses import fields
from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, defstruct

from multipaxos.chain.settings import Settings
from multipaxos.configuration.limits import CLUSTER_PATTERN, HISTORY_MAX, VALUE_BYTES_MAX
from multipaxos.configuration.toml_values import FileName, Flag, Seconds, Table, whole_number
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT

RATE_ERROR_LIMIT = 0.5
"""If clock rates could be off by this fraction, a master could trust only a third of its lease."""

ClusterName = Annotated[
    str,
    Meta(pattern=CLUSTER_PATTERN, description="a name of 1 to 32 letters, digits, '_', '-' or '.'"),
]
HostAndPort = Annotated[str, Meta(min_length=1, description='a string "host:port"')]
ServerTables = Annotated[dict[str, Any], Meta(description="a table [servers.A] for each server")]
Transport = Annotated[Literal["auto", "tcp"], Meta(description="auto or tcp")]
Count = Annotated[int, whole_number(1)]
RateError = Annotated[
    float, Meta(ge=0, lt=RATE_ERROR_LIMIT, description=f"at least 0 and below {RATE_ERROR_LIMIT}")
]


class Document(Table):
    """The top level of the file."""

    cluster: ClusterName
    client_user: Any = None
    hold_version: Flag = False
    client_password_file: FileName = ""
    users_file: FileName = ""
    audit_file: FileName = ""
    cluster_key_file: FileName = ""
    servers: ServerTables = {}
    options: Any = {}
    settings: Any = {}
    history: Any = {}
    limits: Any = {}
    tls: Any = UNSET


class ServerTable(Table):
    """``[servers.UID]``."""

    peer: HostAndPort
    client: HostAndPort
    metrics: HostAndPort = ""


class OptionsTable(Table):
    """``[options]``."""

    state_dir: FileName = ""
    state_machine: Annotated[str | None, Meta(description="a string")] = None
    elect_master: Flag = False
    quiet: Flag = True
    trusted_network: Flag = False
    log_format: Annotated[Literal["text", "json"] | None, Meta(description="text or json")] = None
    transport: Annotated[Literal["auto", "tcp"] | None, Meta(description="auto or tcp")] = None
    listen: Annotated[str | None, Meta(description="a string")] = None


class HistoryTable(Table):
    """``[history]``."""

    links_max: Annotated[int, whole_number(0)] = HISTORY_MAX


class LimitsTable(Table):
    """``[limits]``."""

    value_bytes_max: Annotated[int, whole_number(1, VALUE_BYTES_MAX)] = VALUE_LIMIT_DEFAULT


class TlsTable(Table):
    """``[tls]``."""

    certificate_file: FileName = ""
    key_file: FileName = ""
    ca_file: FileName = ""
    client_ca_file: FileName = ""
    user_ca_file: FileName = ""
    https: Flag = False


def _setting_type(name: str, kind: object) -> Any:
    if kind is int:
        return Count
    if kind is bool:
        return Flag
    return RateError if name == "clock_rate_error" else Seconds


SettingsTable: Any = defstruct(
    "SettingsTable",
    [(item.name, _setting_type(item.name, item.type), item.default) for item in fields(Settings)],
    bases=(Table,),
)
"""``[settings]``: the fields of Settings, whose package may not import msgspec."""
