"""Tests of ``multipaxos migrate --check``, the dry run before data is copied out of Redis."""

from typing import Any

import pytest
from redis import ResponseError
from tests.live.migration.servers import (
    PYTEST_MARKS,
    create_user_url,
    migrate,
)

from multipaxos.migration import compatibility

pytestmark = PYTEST_MARKS

FUNCTION_LIBRARY = "#!lua name=shop\nredis.register_function('total', function() return 1 end)"


def test_check_passes_if_the_target_supports_all_commands_in_use(redis: Any, cluster: Any) -> None:
    """Failed commands, administrative commands and those of an earlier check are ignored."""
    redis.xgroup_create("jobs", "workers", mkstream=True)
    redis.client_setname("shop")
    redis.memory_usage("jobs")
    redis.save()
    with pytest.raises(ResponseError):
        redis.execute_command("CLUSTER", "NODES")

    first = migrate(redis, cluster, "--check")
    second = migrate(redis, cluster, "--check")

    assert (first.exit_code, second.output) == (0, first.output)
    assert "administrative commands" in first.output
    assert "No sign was found" in first.output


@pytest.mark.parametrize(
    "command, expected_text",
    [
        (("LASTSAVE",), "has run LASTSAVE once, and the target lacks it (every write is on"),
        (("CLIENT", "REPLY", "ON"), "has run CLIENT REPLY once"),
        (("MEMORY", "PURGE"), "has run MEMORY PURGE once"),
        (("EVAL", "redis.call('lcs', 'a', 'b')", 0), "has run LCS once"),
    ],
)
def test_a_command_that_the_target_lacks_fails_only_the_check(
    command: Any, expected_text: str, redis: Any, cluster: Any, other_redis: Any
) -> None:
    redis.execute_command(*command)

    check = migrate(redis, cluster, "--check")
    migration = migrate(redis, cluster)

    assert (check.exit_code, migration.exit_code) == (1, 0)
    assert expected_text in check.output
    assert expected_text in migration.output
    assert migrate(redis, other_redis, "--check").exit_code == 0


@pytest.mark.parametrize(
    "command, code, expected_text",
    [
        (("CONFIG", "SET", "notify-keyspace-events", "Ex"), 1, "publishes keyspace notifications"),
        (("FUNCTION", "LOAD", FUNCTION_LIBRARY), 1, "the source has functions"),
        (("CLIENT", "TRACKING", "ON"), 1, "use client-side caching"),
        (("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"), 0, "Warning: the source evicts"),
    ],
)
def test_check_detects_unsupported_features_after_statistics_were_reset(
    command: Any, code: int, expected_text: str, redis: Any, cluster: Any
) -> None:
    """A feature may have been enabled in a file, or before the statistics were reset."""
    redis.execute_command(*command)
    redis.config_resetstat()

    check = migrate(redis, cluster, "--check")

    assert (check.exit_code, expected_text in check.output) == (code, True), check.output


def test_a_source_that_has_evicted_keys_fails_the_check(redis: Any, cluster: Any) -> None:
    """Such a source is a cache, and would fill up the target."""
    redis.set("key", "1")
    redis.config_set("maxmemory-policy", "allkeys-random", "maxmemory", 1)
    redis.config_set("maxmemory", 0)

    check = migrate(redis, cluster, "--check")

    assert (check.exit_code, "Will not work: the source evicts" in check.output) == (1, True)
    # The advice names our command that replicates a real Valkey.
    assert "multipaxos valkey has all of Redis" in check.output


def test_check_is_inconclusive_if_the_source_hides_statistics_and_settings(
    redis: Any, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    sections = {("source", b"modules"): [("module", "name=ReJSON,ver=20609,api=1")]}
    monkeypatch.setattr(
        compatibility, "_info_section", lambda store, name: sections.get((store.role, name), [])
    )

    check = migrate(
        create_user_url(redis, "~*", "+@all", "-config", "-command"), cluster, "--check"
    )

    assert check.exit_code == 0
    assert "Not checked: the source hides its command statistics" in check.output
    assert "Not checked: the source hides its settings" in check.output
    assert "Warning: the target lacks these modules of the source: ReJSON." in check.output
    assert "Whether the application will work is not known." in check.output


def test_check_warns_of_a_key_too_large_for_a_command_in_use(
    redis: Any, cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.migration.large_keys.COMMAND_MEMORY_BYTES_MAX", 10_000)
    redis.sadd("large", *range(5000))
    redis.sadd("small", 1)
    unused = migrate(redis, cluster, "--check")

    redis.sunionstore("all", "small")
    used = migrate(redis, cluster, "--check")

    assert "too many" not in unused.output
    (warning,) = [line for line in used.output.splitlines() if "too many" in line]
    assert warning.startswith('Warning: database 0, key "large": its 5,000 elements')
    assert "SUNIONSTORE" in warning
    assert used.exit_code == 0
