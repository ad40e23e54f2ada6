"""
Parses and validates the settings ("tuning") of the server that ``multipaxos.join`` starts.

They are the keys of the configuration file's table ``[settings]``, plus ``transport`` (how the
servers reach each other).
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec import defstruct

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import read_settings_table
from multipaxos.configuration.schema import SettingsTable, Transport
from multipaxos.configuration.toml_values import read_table

TRANSPORT = "transport"
_TuningTable: Any = defstruct(
    "_TuningTable", [(TRANSPORT, Transport, "auto")], bases=(SettingsTable,)
)


def read_tuning(argument: object, source_name: str) -> dict[str, float | str]:
    """Return the settings in a dict or string, sorted by key. A ConfigError names *source_name*."""
    table = _parse(argument) if isinstance(argument, str) else argument
    if not (isinstance(table, Mapping) and all(isinstance(key, str) for key in table)):
        raise ConfigError(
            f'{source_name} must be a dict, or a string like "lease_seconds=2, lease_reads=true" '
            f"in which each value is a plain number, true or false, not {argument!r}"
        )
    try:
        read_table(dict(table), "settings", _TuningTable)
        read_settings_table(config_file_settings(table))
    except ConfigError as error:
        raise ConfigError(f"{source_name} is invalid: {error}") from None
    return dict(sorted(table.items()))


def config_file_settings(tuning: Mapping[str, float | str]) -> dict[str, float | str]:
    """Return the part of *tuning* that belongs in the configuration file."""
    return {key: value for key, value in tuning.items() if key != TRANSPORT}


def _parse(text: str) -> object:
    """Parse JSON, or pairs such as ``a=1, b=2``; return None if *text* is neither."""
    with suppress(ValueError, RecursionError):
        return json.loads(text)
    with suppress(ValueError, RecursionError):
        # Remove the spaces around each "=", because spaces also separate the pairs.
        normalized = "=".join(map(str.strip, text.lower().split("=")))
        pairs = (pair.split("=") for pair in re.findall(r"[^\s,;{}]+", normalized))
        return {key: _parse_value(key, value) for key, value in pairs}
    return None


def _parse_value(key: str, text: str) -> object:
    return text.strip("'\"") if key == TRANSPORT else json.loads(text)
