"""The argument *settings* of ``join``: the table ``[settings]``, ``lease_reads``, ``transport``."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import fields

from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import read_settings_table
from multipaxos.configuration.server_defaults import TRANSPORTS
from multipaxos.configuration.toml_values import read_boolean, read_table

LEASE_READS = "lease_reads"
TRANSPORT = "transport"


def read_tuning(argument: object, source_name: str) -> dict[str, float | str]:
    """Return the *argument* dict or text, checked and sorted. A ConfigError names *source_name*."""
    table = _parse(argument) if isinstance(argument, str) else argument
    if not (isinstance(table, Mapping) and all(isinstance(key, str) for key in table)):
        raise ConfigError(
            f'{source_name} must be a dict, or a text such as "lease_seconds=2, lease_reads=false" in '
            f"which each value is a plain number, true or false, not {argument!r}"
        )
    try:
        read_table(
            dict(table),
            "settings",
            [*(field.name for field in fields(Settings)), LEASE_READS, TRANSPORT],
        )
        read_boolean(table.get(LEASE_READS, True), f"settings.{LEASE_READS}")
        read_settings_table(config_file_settings(table))
    except ConfigError as error:
        raise ConfigError(f"{source_name} is invalid: {error}") from None
    transport = table.get(TRANSPORT, "auto")
    if transport not in TRANSPORTS:
        raise ConfigError(
            f"{source_name} is invalid: transport must be auto or tcp, not {transport!r}"
        )
    return dict(sorted(table.items()))


def config_file_settings(tuning: Mapping[str, float | str]) -> dict[str, float | str]:
    """Return the part of *tuning* that belongs in the configuration."""
    return {key: value for key, value in tuning.items() if key not in (LEASE_READS, TRANSPORT)}


def _parse(text: str) -> object:
    """Return the value of JSON, or of pairs such as ``a=1, b=2``; None if *text* is neither."""
    with suppress(ValueError, RecursionError):
        return json.loads(text)
    with suppress(ValueError, RecursionError):
        pairs = re.findall(r"[^\s,;{}]+", "=".join(map(str.strip, text.lower().split("="))))
        return {key: _parse_value(key, value) for key, value in (pair.split("=") for pair in pairs)}
    return None


def _parse_value(key: str, text: str) -> object:
    return text.strip("'\"") if key == TRANSPORT else json.loads(text)
