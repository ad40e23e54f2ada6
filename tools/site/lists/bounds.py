"""
Lists the limits that a user can hit, with their values from the constants in the code.

The lab is the browser UI for studying Paxos runs, and the proxy forwards Redis clients' commands to
the servers.
"""

import importlib
import re
import sys
from collections.abc import Mapping, Sequence

from tools.site.lists.markdown import (
    bullet_list,
    format_number,
)
from tools.site.paths import ROOT

PLACEHOLDER = re.compile(r"<(?P<constant>[^>]+)>(?P<bytes> bytes)?")
"""Stands for the value of a constant. Round numbers of bytes are written with their unit."""

BOUNDS: Mapping[str, Sequence[str]] = {
    "Clusters": [
        "The members of a cluster: <machines.charter.MEMBERS_MAX>.",
        (
            "A server's name (its uid): <machines.charter.UID_LENGTH_MAX> bytes. A cluster's name: "
            "<configuration.limits.CLUSTER_LENGTH_MAX> bytes. A host name: "
            "<configuration.address.HOST_LENGTH_MAX> bytes."
        ),
        "Any duration in the configuration: <configuration.toml_values.SECONDS_MAX> s.",
    ],
    "Values and commands": [
        (
            "A value, whether text or binary: <machines.texts.sizes.VALUE_LIMIT_DEFAULT> bytes. "
            "The setting `limits.value_bytes_max` can raise this limit to "
            "<configuration.limits.VALUE_BYTES_MAX> bytes."
        ),
        (
            "All arguments of a command or a transaction together, encoded as JSON: "
            "<machines.texts.sizes.COMMAND_BYTES_MAX> bytes. Binary data is charged a third more "
            "than its length. Each command in a transaction is charged an extra "
            "<front_end.commands.transactions.COMMAND_OVERHEAD_BYTES> bytes."
        ),
        (
            "The reply to an `MGET`, or to a transaction of more than "
            "<machines.pipelines.PIPELINE_COMMANDS_MAX> commands: "
            "<machines.texts.sizes.REPLY_CHARACTERS_MAX> bytes."
        ),
        (
            "The long replies that the servers keep in case a proxy retries a request: "
            "<chain.proxy_sessions.LARGE_RESULTS_BYTES_MAX> bytes in total."
        ),
        (
            "The published messages that a server keeps in case a proxy has missed them: "
            "<runtime.serving.pubsub_backlog.BYTES_MAX> bytes in total. Messages older than "
            "<runtime.serving.pubsub_backlog.AGE_SECONDS_MAX> s are dropped."
        ),
        (
            "The keys that one connection watches with `WATCH`: "
            "<front_end.commands.transactions.WATCHED_KEYS_MAX>."
        ),
        (
            "The memory that a transaction needs for its results and for the data that it stores: "
            "<machines.execution.running.ALLOCATED_BYTES_MAX> bytes more than the size of the "
            "transaction itself."
        ),
        (
            "The memory that one command of a write uses while it runs: "
            "<machines.keyspace.cost.COMMAND_MEMORY_BYTES_MAX> bytes. A write's [estimated "
            "processor time](../quota.md) is also limited."
        ),
        (
            "A key: <machines.declaring.command_parser.KEY_CHARACTERS_MAX> bytes. A pattern for "
            "`KEYS` or `SCAN`: <machines.texts.patterns.PATTERN_CHARACTERS_MAX> bytes."
        ),
        (
            "An element of a list, or a value in a hash or a stream: the same limit as for any "
            "value, but never more than <machines.collections.data_types.LARGE_ELEMENT_BYTES_MAX> "
            "bytes. With its control characters escaped as in JSON, the element must also fit in "
            "<machines.collections.data_types.LARGE_ELEMENT_JSON_BYTES_MAX> bytes. Only the quota "
            "limits the number of elements in a collection."
        ),
        (
            "The name of a field in a hash, or a member of a set: "
            "<machines.collections.data_types.ELEMENT_BYTES_MAX> bytes."
        ),
        (
            "An entry of a stream, with all its fields and values: "
            "<machines.collections.data_types.ELEMENT_BYTES_MAX> bytes. As an exception, a single "
            "value may exceed that size if the rest of the entry fits in "
            "<machines.collections.streams.OTHER_FIELDS_BYTES_MAX> bytes."
        ),
        "An integer for `INCR`: <machines.keyspace.entries.INTEGER_MAX>.",
        (
            "A number for `INCRBYFLOAT`: <machines.commands.numbers.FLOAT_EXPONENT_MAX> digits "
            "before the decimal point, and <machines.commands.numbers.FLOAT_CHARACTERS_MAX> bytes "
            "in total."
        ),
        (
            "A result that the servers remember in case the client retries: "
            "<machines.requests.RESULT_CHARACTERS_MAX> bytes. For a script, or a command that "
            "removes data such as `LPOP`, the limit is <machines.requests.POPPED_RESULT_BYTES_MAX> "
            "bytes of JSON. If the result was longer, a client that retries is told only that its "
            "request was applied."
        ),
        (
            "The nesting depth in your own state machine: "
            "<machines.state_machine.RESULT_DEPTH_MAX> levels in a result, and "
            "<machines.guard.STATE_DEPTH_MAX> levels in the state."
        ),
        (
            "A compressed input file of a `multipaxos` command: "
            "<text_file.DECOMPRESSED_BYTES_MAX> bytes after decompression."
        ),
        (
            "The objects with [unknown fields](../objects.md#rolling-deployments) that a typed "
            "dict remembers: all that are still in use. It frees the others after reading about "
            "<objects.codecs.origin_registry.SWEEP_BYTES_MIN> more bytes of such values, "
            "or more if "
            "many are in use."
        ),
    ],
    "Client and metrics ports": [
        (
            "Client connections: <front_end.port.context.CONNECTIONS_MAX>, if the limit on open "
            "files allows that many. A connection is closed if the client takes more than "
            "<front_end.port.idle_timeout.IDLE_SECONDS_MAX> s to log in, to finish sending a "
            "request, or to read a reply."
        ),
        (
            "The connections that one store object of the Python client opens for requests: "
            "<client.sessions.pool.SESSIONS_MAX>."
        ),
        (
            "Connections to the metrics port: <runtime.monitoring.http_port.CONNECTIONS_MAX>. An "
            "idle connection is closed after <runtime.monitoring.http_port.IDLE_SECONDS_MAX> s."
        ),
        (
            "The arguments of a request: <front_end.commands.request_reader.ARGUMENTS_MAX>. For a "
            "blocking command, or a command that neither reads nor writes a key, the limit is "
            "<front_end.commands.command_table.EVENT_LOOP_ARGUMENTS_MAX>."
        ),
        (
            "A request to a server or proxy that has less than 1 GiB of memory: one argument for "
            "each <front_end.commands.request_reader.MEMORY_PER_ARGUMENT> bytes of memory, and a "
            "total size of 1/<front_end.commands.request_reader.MEMORY_PER_BYTE> of the memory."
        ),
        (
            "An oversized request that is refused without closing the connection: "
            "<front_end.commands.request_reader.SKIPPED_BYTES_MAX> bytes. After a larger request, "
            "the connection is closed."
        ),
        (
            "An inline request (a command sent as a plain line of text): "
            "<front_end.commands.request_reader.LINE_BYTES_MAX> bytes."
        ),
        (
            "A request from a client that has not logged in yet: "
            "<front_end.commands.request_reader.UNAUTHENTICATED_ARGUMENTS_MAX> arguments of "
            "<front_end.commands.request_reader.UNAUTHENTICATED_ARGUMENT_BYTES_MAX> bytes each."
        ),
        (
            "A password in a file: <configuration.password.PASSWORD_BYTES_MAX> bytes. The users' "
            "file: <configuration.users.FILE_BYTES_MAX> bytes."
        ),
        "Concurrent backups per server: <runtime.serving.backups.BACKUPS_MAX>.",
        (
            "The time that a request waits for a majority of the servers: "
            "<front_end.port.idle_timeout.ANSWER_SECONDS_MAX> s."
        ),
        (
            "The large requests that a server keeps queued after their clients have given up: "
            "<thresholds.ABANDONED_CHARACTERS_MAX> bytes in total."
        ),
        (
            "A connection's name: <front_end.commands.redis_commands.NAME_BYTES_MAX> bytes. A "
            "client's id: <chain.message_fields.CLIENT_LENGTH_MAX> bytes. The `name` that you pass "
            "to `connect` becomes part of that id, and may be <client.servers.NAME_LENGTH_MAX> "
            "bytes long."
        ),
        (
            "The distinct patterns that one user subscribes to at one server: "
            "<front_end.port.channels.PATTERNS_MAX> patterns of "
            "<front_end.commands.subscriptions.PATTERN_CHARACTERS_MAX> bytes each. The parts of "
            "these patterns that follow the first `*` may total "
            "<front_end.port.channels.SEARCHED_CHARACTERS_MAX> bytes. A channel's name may be as "
            "long as a key."
        ),
        (
            "The published messages that wait for one subscriber to read them: "
            "<front_end.port.channels.BACKLOG_BYTES_MAX> bytes. All published messages that a "
            "server has not delivered yet: <front_end.port.channels.UNDELIVERED_BYTES_MAX> bytes."
        ),
        (
            "The channels whose subscribers a server reports to the other servers, for the counts "
            "in the replies to `PUBLISH` and `PUBSUB`: "
            "<runtime.serving.cluster_subscribers.NAMES_MAX> channels, whose names may total "
            "<runtime.serving.cluster_subscribers.CHARACTERS_MAX> bytes. A server with more "
            "channels reports those that have had subscribers for the longest time."
        ),
        (
            "A reply to `multipaxos history`: <runtime.serving.introspection.HISTORY_COUNT_MAX> "
            "links, and <runtime.node.health.status.HISTORY_BYTES_MAX> bytes."
        ),
    ],
    "Scripts": [
        (
            "The requests that can wait for a slow script without holding up requests for other "
            "keys: <chain.request_queue.HELD_MAX>."
        ),
        "A script's source code: the same limit as for a value.",
        (
            "The keys passed in one call of a script: "
            "<front_end.commands.script_commands.SCRIPT_KEYS_MAX>."
        ),
        (
            "A script's processor time: <front_end.commands.script_protocol.SECONDS_MAX> s. Each "
            "Redis command that the script calls extends this limit, up to "
            "<front_end.commands.script_protocol.SECONDS_WITH_COMMANDS_MAX> s in total. A script "
            "may call <front_end.commands.script_protocol.COMMANDS_MAX> commands."
        ),
        "A script's wall-clock time: <front_end.commands.script_protocol.WAIT_SECONDS_MAX> s.",
        (
            "A script's Lua memory, including garbage that has not been collected yet: "
            "<front_end.commands.script_protocol.MEMORY_BYTES_MAX> bytes. The same limit applies "
            "separately to the data that the script adds to the store."
        ),
        (
            "A script's writes and its reply together, encoded as JSON with its escapes: "
            "<front_end.commands.script_protocol.DATA_BYTES_MAX> bytes. Binary data, which is not "
            "UTF-8 or contains a zero byte, is charged a third more than its length. So is a "
            "reply of over 1 MiB that is not ASCII."
        ),
        (
            "The JSON text that a script passes to `cjson.decode`: "
            "<runtime.scripting.json_decoding.JSON_BYTES_MAX> bytes, and "
            "<runtime.scripting.json_decoding.JSON_ITEMS_MAX> items."
        ),
        "The script cache: <front_end.commands.script_sources.CACHED_BYTES_MAX> bytes.",
    ],
    "What a server keeps": [
        (
            "The recent links that `multipaxos history` can show: "
            "<configuration.limits.HISTORY_MAX> links by default. Their total size is limited to "
            "<runtime.storage.log_storage.HISTORY_BYTES_MAX> bytes."
        ),
        (
            "The recent changes that a server keeps for clients that watch keys: "
            "<runtime.node.change_log.CHANGES_MAX> changes, and "
            "<runtime.node.change_log.CHARACTERS_MAX> bytes. That size includes the old values, "
            "and the old parts of collections, that the changes replaced."
        ),
        (
            "Console output that has not been read yet: "
            "<runtime.operations.log_output.BUFFERED_BYTES_MAX> bytes."
        ),
    ],
    "The lab": [
        (
            "A lab script: <instruments.lab.script.LINES_MAX> lines of "
            "<instruments.lab.script.LINE_LENGTH_MAX> bytes each. One change to a run may add "
            "<instruments.lab.forking.COMMANDS_MAX> commands to its script."
        ),
        (
            "A run: <instruments.lab.script_runner.EVENTS_MAX> events, and "
            "<instruments.lab.script_runner.RUN_SECONDS_MAX> s to compute them. The lab checks a "
            "run for linearizability only if it has at most "
            "<instruments.lab.final_checks.CALLS_MAX> requests."
        ),
        "A trace that the lab opens: <instruments.lab.trace_files.EVENTS_MAX> events.",
        (
            "The delay that the lab can add to a message in a live cluster: "
            "<runtime.peers.faults.DELAY_SECONDS_MAX> s."
        ),
        "A URL that shares a run: <instruments/lab/static/share-link.js:SHARE_LINK_MAX> bytes.",
    ],
}
"""The limits that a user can hit, by heading."""


def bounds() -> str:
    """List the limits, with their values from the code."""
    return "\n" + "".join(
        f"## {heading}\n" + bullet_list(map(with_values, lines))
        for heading, lines in BOUNDS.items()
    )


def with_values(text: str) -> str:
    """Replace each placeholder in *text* with the value of its constant."""
    return PLACEHOLDER.sub(_format_bound, text)


def _format_bound(placeholder: re.Match[str]) -> str:
    value = constant_value(placeholder["constant"])
    for unit, size in (("MiB", 2**20), ("MB", 10**6), ("KiB", 2**10), ("KB", 10**3)):
        if placeholder["bytes"] and value % size == 0:
            return f"{value // size} {unit}"
    if value == 2**63 - 1:
        return "2<sup>63</sup>-1"
    return format_number(value) + (placeholder["bytes"] or "")


def constant_value(name: str) -> float:
    """Return the value of ``module.NAME`` or ``path.js:NAME``, both relative to ``multipaxos``."""
    script, _, declared = name.partition(":")
    if declared:
        source = (ROOT / "src/multipaxos" / script).read_text(encoding="utf-8")
        return int(source.partition(f"const {declared} = ")[2].partition(";")[0])
    module, _, constant = name.rpartition(".")
    value: float = getattr(importlib.import_module(f"multipaxos.{module}"), constant)
    return value


if __name__ == "__main__":
    sys.stdout.write(bounds())
