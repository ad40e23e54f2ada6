"""Validates values from a TOML file; errors name the invalid key."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.paths import checked_path

SECONDS_MAX = 3600.0
RATE_ERROR_LIMIT = 0.5
"""If clock rates could be off by this fraction, a master could trust only a third of its lease."""


def read_table(
    value: object, key: str, known_keys: Sequence[str] | None = None
) -> Mapping[str, object]:
    """Return *value*, which must be a table. If *known_keys* is given, refuse any other key."""
    if not isinstance(value, dict):
        raise ConfigError(f"[{key}] must be a table, not {value!r}")
    for name in value:
        if known_keys is not None and name not in known_keys:
            full_key = f"{key}.{name}" if key else name
            raise ConfigError(
                f"{full_key} is not a known key; the keys are {', '.join(known_keys)}"
            )
    return value


def read_path(table: Mapping[str, object], key: str, directory: Path, example: str) -> Path | None:
    """Return the file that *key* names in its *table*, relative to *directory*; or None."""
    short_key = key.rpartition(".")[2]
    if short_key not in table:
        return None
    name = table[short_key]
    if not isinstance(name, str) or not name:
        raise ConfigError(f'{key} must name a file, as in {short_key} = "{example}", not {name!r}')
    return checked_path(name, key, directory)


def read_boolean(value: object, key: str) -> bool:
    """Return *value*, true or false."""
    if not isinstance(value, bool):
        raise ConfigError(f"{key} must be true or false, not {value!r}")
    return value


def read_integer(value: object, key: str, *, minimum: int, maximum: int = 10**9) -> int:
    """Return *value*, an integer from *minimum* to *maximum*."""
    if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= maximum:
        raise ConfigError(
            f"{key} must be a whole number from {minimum} to {maximum}, not {value!r}"
        )
    return value


def read_seconds(value: object, key: str) -> float:
    """Return *value*, a duration above 0 and at most SECONDS_MAX."""
    seconds = read_number(value, key)
    if not 0 < seconds <= SECONDS_MAX:  # This also rejects NaN.
        raise ConfigError(f"{key} must be above 0 and at most {SECONDS_MAX:g}, not {value!r}")
    return seconds


def read_rate_error(value: object, key: str) -> float:
    """Return *value*, a clock rate error of at least 0 and below RATE_ERROR_LIMIT."""
    rate = read_number(value, key)
    if not 0 <= rate < RATE_ERROR_LIMIT:
        raise ConfigError(f"{key} must be at least 0 and below {RATE_ERROR_LIMIT}, not {value!r}")
    return rate


def read_number(value: object, key: str) -> float:
    """Return *value*, a number that a float can hold."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ConfigError(f"{key} must be a number, not {value!r}")
    try:
        return float(value)
    except OverflowError:
        raise ConfigError(f"{key} is too large") from None
