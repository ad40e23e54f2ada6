"""Tests how the file of user accounts is stored in the charter."""

from multipaxos.machines.charter import (
    Charter,
    Member,
    Rules,
    UsersFile,
    apply_charter_command,
    users_command,
)
from multipaxos.machines.state_machine import Failure

CLUSTER_CONFIG = Charter(
    members=(Member(uid="A", birth="a"),), rules=Rules(sessions_max=9), since=3
)
# `number` is the file's revision, and `replaced` has the digests of earlier files.
USERS = UsersFile(digest="0a0a0a0a", number=7, changed_at=8, replaced=("0b0b0b0b",), text="[users]")


def test_a_users_file_is_stored_only_if_the_configuration_is_unchanged() -> None:
    """Another server may have stored a newer file meanwhile."""
    command = users_command(CLUSTER_CONFIG, USERS)

    stored, _ = apply_charter_command(CLUSTER_CONFIG, link_number=5, command=command)
    same, refusal = apply_charter_command(stored, link_number=6, command=command)

    assert (stored.users, stored.since) == (USERS, 5)
    assert same is stored
    assert isinstance(refusal, Failure)
