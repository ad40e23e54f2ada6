"""
The replicated rule that lets processes keep local copies of a database's values.

The rule is an ordinary key of database 0, and not part of the charter. So every release applies it
in the same way, and a cluster that has used copies can go back to an earlier release.
"""

from collections.abc import Collection

from multipaxos.machines.keyspace.databases import (
    DATABASE_PREFIX_LENGTH,
    DATABASES,
    split_qualified_key,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, State

# The suffix is that of an atomic function's reservation, which dicts and prefix reads skip.
RULE_KEY_BY_DATABASE = {
    database: f"multipaxos/copies-{database}:multipaxos-claim" for database in DATABASES[1:]
}
RULE_KEYS = frozenset(RULE_KEY_BY_DATABASE.values())


def switch_on_command(database: int) -> Command:
    """Return the command that allows copies of *database*."""
    return "SADD", RULE_KEY_BY_DATABASE[database], "on"


def copied_databases(state: State) -> frozenset[int]:
    """Return the databases of which *state* allows copies."""
    if type(state) is not Map:
        return frozenset()
    return frozenset(database for database, key in RULE_KEY_BY_DATABASE.items() if key in state)


def databases_of(qualified_keys: Collection[str] | None) -> frozenset[int]:
    """Return the databases of *qualified_keys*, where None stands for all keys."""
    if qualified_keys is None:
        return frozenset(DATABASES)
    # A link may have a million keys, but they have few different beginnings.
    beginnings = {key[:DATABASE_PREFIX_LENGTH] for key in qualified_keys}
    return frozenset(split_qualified_key(beginning)[0] for beginning in beginnings)
