"""What is bounded, in words, and which constant of the code bounds it."""

import importlib
import re
from collections.abc import Mapping, Sequence

from tests.docs.documents import read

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
            "The long replies that the servers keep in case a [proxy](proxy.md) retries a request: "
            "<chain.proxy_sessions.BYTES_MAX> bytes in total."
        ),
        (
            "The published messages that a server keeps in case a proxy has missed them: "
            "<runtime.serving.message_log.BYTES_MAX> bytes in total. Messages older than "
            "<runtime.serving.message_log.SECONDS_MAX> s are dropped."
        ),
        (
            "The keys that one connection watches with `WATCH`: "
            "<front_end.commands.transactions.WATCHED_KEYS_MAX>."
        ),
        (
            "The memory that a transaction needs for its results and for the data that it stores: "
            "<machines.execution.running.BUILT_BYTES_MAX> bytes more than the size of the "
            "transaction itself."
        ),
        (
            "The memory that one command of a write uses while it runs: "
            "<machines.keyspace.work.HELD_BYTES_MAX> bytes. A write's [estimated processor "
            "time](quota.md#costly-commands) is also limited."
        ),
        (
            "A key: <machines.declaring.syntax.KEY_CHARACTERS_MAX> bytes. A pattern for `KEYS` or "
            "`SCAN`: <machines.texts.patterns.PATTERN_CHARACTERS_MAX> bytes."
        ),
        (
            "An element of a list, or a value in a hash or a stream: the same limit as for any "
            "value, but never more than <machines.collections.kinds.LARGE_BYTES_MAX> bytes. With "
            "its control characters escaped as in JSON, the element must also fit in "
            "<machines.collections.kinds.LARGE_JSON_BYTES_MAX> bytes. Only the quota limits the "
            "number of elements in a [collection](explanation/collections.md)."
        ),
        (
            "The name of a field in a hash, or a member of a set: "
            "<machines.collections.kinds.ELEMENT_BYTES_MAX> bytes."
        ),
        (
            "An entry of a stream, with all its fields and values: "
            "<machines.collections.kinds.ELEMENT_BYTES_MAX> bytes. As an exception, a single value "
            "may exceed that size if the rest of the entry fits in "
            "<machines.collections.streams.BESIDE_LARGE_BYTES_MAX> bytes."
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
            "removes data such as `LPOP`, the limit is <machines.requests.TAKEN_BYTES_MAX> bytes "
            "of JSON. If the result was longer, a client that retries is told only that its "
            "request was applied."
        ),
        (
            "The nesting depth in your own state machine: "
            "<machines.state_machine.RESULT_DEPTH_MAX> levels in a result, and "
            "<machines.guard.STATE_DEPTH_MAX> levels in the state."
        ),
        (
            "A compressed input file of a `multipaxos` command: <text_file.UNPACKED_MAX> bytes "
            "after decompression."
        ),
        (
            "The objects with [unknown fields](reference/clients.md#unknown-fields) that a typed "
            "dict remembers: all that are still in use. It frees the others after reading about "
            "<client.codecs.memory.SWEEP_BYTES_MIN> more bytes of such values, or more if many are "
            "in use."
        ),
    ],
    "Client and metrics ports": [
        (
            "Client connections: <front_end.port.context.CONNECTIONS_MAX>, if the limit on open "
            "files allows that many. A connection is closed if the client takes more than "
            "<front_end.port.connection.IDLE_SECONDS_MAX> s to log in, to finish sending a "
            "request, or to read a reply."
        ),
        (
            "The connections that one store object of the Python client opens for requests: "
            "<client.pool.SESSIONS_MAX>."
        ),
        (
            "Connections to the metrics port: <runtime.monitoring.http_port.CONNECTIONS_MAX>. An "
            "idle connection is closed after <runtime.monitoring.http_port.IDLE_SECONDS_MAX> s."
        ),
        (
            "The arguments of a request: <front_end.commands.request_reader.ARGUMENTS_MAX>. For a "
            "blocking command, or a command that neither reads nor writes a key, the limit is "
            "<front_end.commands.command_table.FEW_ARGUMENTS_MAX>."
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
            "<front_end.commands.request_reader.STRANGERS_ARGUMENTS_MAX> arguments of "
            "<front_end.commands.request_reader.STRANGERS_ARGUMENT_BYTES_MAX> bytes each."
        ),
        (
            "A password in a file: <configuration.password.PASSWORD_BYTES_MAX> bytes. The users' "
            "file: <configuration.users.FILE_BYTES_MAX> bytes."
        ),
        "Concurrent backups per server: <runtime.serving.backups.BACKUPS_MAX>.",
        (
            "The time that a request waits for a majority of the servers: "
            "<front_end.port.connection.ANSWER_SECONDS_MAX> s."
        ),
        (
            "The large requests that a server keeps queued after their clients have given up: "
            "<thresholds.ABANDONED_CHARACTERS_MAX> bytes in total."
        ),
        (
            "A connection's name: <front_end.commands.redis_commands.NAME_BYTES_MAX> bytes. A "
            "client's id: <chain.fields.CLIENT_LENGTH_MAX> bytes. The `name` that you pass to "
            "`connect` becomes part of that id, and may be <client.servers.NAME_LENGTH_MAX> bytes "
            "long."
        ),
        (
            "The distinct patterns that one user subscribes to at one server: "
            "<front_end.port.channels.PATTERNS_MAX> patterns of "
            "<front_end.commands.subscriptions.NAME_CHARACTERS_MAX> bytes each. The parts of these "
            "patterns that follow the first `*` may total "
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
            "in the replies to `PUBLISH` and `PUBSUB`: <runtime.serving.census.NAMES_MAX> "
            "channels, whose names may total <runtime.serving.census.CHARACTERS_MAX> bytes. A "
            "server with more channels reports those that have had subscribers for the longest "
            "time."
        ),
        (
            "A reply to `multipaxos history`: <runtime.serving.questions.HISTORY_COUNT_MAX> links, "
            "and <runtime.node.status.HISTORY_BYTES_MAX> bytes."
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
            "A script's processor time: <front_end.commands.script_tasks.SECONDS_MAX> s. Each "
            "Redis command that the script calls extends this limit, up to "
            "<front_end.commands.script_tasks.SECONDS_WITH_COMMANDS_MAX> s in total. A script may "
            "call <front_end.commands.script_tasks.COMMANDS_MAX> commands."
        ),
        "A script's wall-clock time: <front_end.commands.script_tasks.WAIT_SECONDS_MAX> s.",
        (
            "A script's Lua memory, including garbage that has not been collected yet: "
            "<front_end.commands.script_tasks.MEMORY_BYTES_MAX> bytes. The same limit applies "
            "separately to the data that the script adds to the store."
        ),
        (
            "A script's writes and its reply together, encoded as JSON with its escapes: "
            "<front_end.commands.script_tasks.DATA_BYTES_MAX> bytes. Binary data, which is not "
            "UTF-8 or contains a zero byte, is charged a third more than its length. So is a "
            "reply of over 1 MiB that is not ASCII."
        ),
        (
            "The JSON text that a script passes to `cjson.decode`: "
            "<runtime.scripting.json_reading.JSON_BYTES_MAX> bytes, and "
            "<runtime.scripting.json_reading.JSON_ITEMS_MAX> items."
        ),
        "The script cache: <front_end.commands.script_sources.CACHED_BYTES_MAX> bytes.",
    ],
    "What a server keeps": [
        (
            "The recent links that `multipaxos history` can show: "
            "<configuration.limits.HISTORY_MAX> links by default. Their total size is limited to "
            "<runtime.storage.log_storage.HISTORY_BYTES_MAX> bytes, or to "
            "<runtime.storage.link_rows.HISTORY_BYTES_MAX> bytes if the server stores its state in "
            "SQLite."
        ),
        (
            "The recent changes that a server keeps for clients that watch keys: "
            "<runtime.node.change_log.CHANGES_MAX> changes, and "
            "<runtime.node.change_log.CHARACTERS_MAX> bytes. That size includes the old values, "
            "and the old parts of collections, that the changes replaced."
        ),
        (
            "Console output that has not been read yet: "
            "<runtime.operations.log_output.WAITING_BYTES_MAX> bytes."
        ),
    ],
    "The lab": [
        (
            "A lab script: <instruments.lab.script.LINES_MAX> lines of "
            "<instruments.lab.script.LINE_LENGTH_MAX> bytes each. One change to a run may add "
            "<instruments.lab.forking.COMMANDS_MAX> commands to its script."
        ),
        (
            "A run: <instruments.lab.play.EVENTS_MAX> events, and "
            "<instruments.lab.play.PLAY_SECONDS_MAX> s to compute them. The lab checks a run for "
            "linearizability only if it has at most <instruments.lab.calls.CALLS_MAX> requests."
        ),
        "A trace that the lab opens: <instruments.lab.trace_files.EVENTS_MAX> events.",
        (
            "The delay that the lab can add to a message in a live cluster: "
            "<runtime.peers.faults.DELAY_SECONDS_MAX> s."
        ),
        "A URL that shares a run: <instruments/lab/static/share-link.js:SHARE_LINK_MAX> bytes.",
    ],
}
"""What a user can meet, by the headings of the page on limits."""

INTERNAL = frozenset(
    {
        "CHAINS_MAX",
        "REPLACED_IN_CHAIN_MAX",
        "REPLACED_IN_STAMP_MAX",
        "TIME_MAX",
        "SKIPPED_ARGUMENTS_MAX",
        "SUBJECTS_MAX",
        "UNPACKED_BYTES_MAX",
        "SERIES_COMMANDS_MAX",
        "CHEAP_WORDS_MAX",
        "ENTRIES_MAX",
        "EXIT_SECONDS_MAX",
        "LINE_CHARACTERS_MAX",
        "SUBMITTED_MAX",
        "EVALUATED_MAX",
        "REMEMBERED_MAX",
        "SUMMARIZED_MAX",
        "CALLS_MAX",
        "SEPARATE_CONDITIONS_MAX",
        "COMPARED_CHARACTERS_MAX",
        "CLAIM_CHARACTERS_MAX",
        "EXPIRY_SECONDS_MAX",
        "MOVE_SHARE_MAX",
        "MOVE_SECONDS_MAX",
        "BOUNDS_CHARACTERS_MAX",
        "CHILDREN_MAX",
        "LEAF_CHARACTERS_MAX",
        "RECORDS_MAX",
        "ID_MAX",
        "IDLE_MILLISECONDS_MAX",
        "STEPS_MAX",
        "STEP_ENTRIES_MAX",
        "TRIMMED_BYTES_MAX",
        "LONGITUDE_MAX",
        "LATITUDE_MAX",
        "RANK_MAX",
        "SPARSE_BYTES_MAX",
        "SPARSE_RANK_MAX",
        "RANK_RUN_MAX",
        "SHORT_ZERO_RUN_MAX",
        "INTEGERS_MAX",
        "FIELDS_MAX",
        "TEXTS_MAX",
        "TEXT_BYTES_MAX",
        "STORED_CHARACTERS_MAX",
        "LIST_BYTES_MAX",
        "EMBEDDED_BYTES_MAX",
        "WAITING_MAX",
        "WORK_MAX",
        "CHARGE_MAX",
        "WAITS_MAX",
        "KEPT_MESSAGES_MAX",
        "GARBAGE_BYTES_MAX",
        "THREADS_MAX",
        "CONFLICTS_MAX",
        "PATTERN_WORK_MAX",
        "WRITES_MAX",
        "SUBSCRIPTIONS_MAX",
        "RUNS_MAX",
        "UNDER_WAY_MAX",
        "PARAMETERS_MAX",
        "WAIT_SECONDS_MAX",
        "DIGESTED_MAX",
        "STRANGERS_MAX",
        "WHOLE_CHARACTERS_MAX",
        "ARGUMENT_BYTES_MAX",
        "AT_ONCE_MAX",
        "BACKUP_SECONDS_MAX",
        "BATCH_CHARACTERS_MAX",
        "BIRTH_LENGTH_MAX",
        "ADDRESS_LENGTH_MAX",
        "BEHIND_SECONDS_MAX",
        "BACKOFF_SHARE_MAX",
        "SLOW_SHARE_MAX",
        "HOLD_UP_SECONDS_MAX",
        "SCHEDULE_RECORD_CHARACTERS_MAX",
        "CONNECTIONS_MAX",
        "CONNECT_SECONDS_MAX",
        "DATAGRAM_BYTES_MAX",
        "FINGERPRINTED_CHARACTERS_MAX",
        "FINISHING_SECONDS_MAX",
        "FOLLOWED_KEYS_MAX",
        "HELD_BYTES_MAX",
        "HOSTS_MAX",
        "INTEGER_MAX",
        "JOBS_MAX",
        "KEPT_CHARACTERS_MAX",
        "KEPT_LINKS_MAX",
        "LINE_BYTES_MAX",
        "LINK_BYTES_MAX",
        "MESSAGE_BYTES_MAX",
        "NAME_LENGTH_MAX",
        "NUMBER_MAX",
        "PATIENCE_SECONDS_MAX",
        "PIPELINE_CHARACTERS_MAX",
        "RECENT_KEYS_MAX",
        "WRITTEN_KEYS_MAX",
        "RETRY_SECONDS_MAX",
        "SESSIONS_MAX",
        "SHORT_WAITING_BYTES_MAX",
        "STALL_SECONDS_MAX",
        "STAMP_CHARACTERS_MAX",
        "STRING_BYTES_MAX",
        "UNANSWERED_PROBES_MAX",
        "WAITING_BYTES_MAX",
        "CALLERS_MAX",
        "CLAIM_BYTES_MAX",
        "REPLIES_MAX",
        "RETIRED_MAX",
        "KEPT_MAX",
        "KEPT_VALUE_MAX",
        "MISMATCHES_MAX",
        "NARROW_MAX",
        "COMPILED_BYTES_MAX",
        "COST_MAX",
        "DECIDED_LINKS_MAX",
        "DIGESTS_MAX",
        "DIGEST_MAX",
        "DIGITS_MAX",
        "END_SECONDS_MAX",
        "ESCAPE_BYTES_MAX",
        "FILE_BYTES_MAX",
        "RUN_MAX",
        "FORWARDS_AT_ONCE_MAX",
        "FORWARD_CHARACTERS_MAX",
        "FRAME_BYTES_MAX",
        "GAP_SECONDS_MAX",
        "HANDSHAKE_SECONDS_MAX",
        "HEADER_BYTES_MAX",
        "IDLE_SECONDS_MAX",
        "ITEM_BYTES_MAX",
        "ITEMS_MAX",
        "DELAY_SECONDS_MAX",
        "REPEATED_CHARACTERS_MAX",
        "KEY_FILE_BYTES_MAX",
        "LAST_LINES_MAX",
        "LEASE_SECONDS_MAX",
        "LINKS_MAX",
        "LINK_CHARACTERS_MAX",
        "CACHED_LINKS_MAX",
        "SLOW_LINKS_MAX",
        "WINDOW_CHARACTERS_MAX",
        "WINDOW_LINKS_MAX",
        "LOCK_BYTES_MAX",
        "LOG_BYTES_MAX",
        "MESSAGE_CHARACTERS_MAX",
        "CUT_OFF_SECONDS_MAX",
        "OFFERS_MAX",
        "PACKET_BYTES_MAX",
        "PATIENCE_MAX",
        "PORT_MAX",
        "REASON_LENGTH_MAX",
        "RELEASE_DIGITS_MAX",
        "REST_SECONDS_MAX",
        "SCAN_STEPS_MAX",
        "SCOUT_SECONDS_MAX",
        "SERVERS_MAX",
        "PIPELINED_CHARACTERS_MAX",
        "PIPELINED_RESULTS_MAX",
        "SHOWN_CHARACTERS_MAX",
        "SILENCE_SECONDS_MAX",
        "SUBSCRIBE_SECONDS_MAX",
        "TRANSFER_LINKS_MAX",
        "TRIED_BYTES_MAX",
        "TRIES_MAX",
        "UPDATE_BYTES_MAX",
    }
)
"""Bounds that only a reader of the code meets; there each says what it is for."""


def value_of(name: str) -> float:
    """Return the constant *name* of a module below ``multipaxos``, or of a script of the lab."""
    script, _, declared = name.partition(":")
    if declared:
        source = read(f"src/multipaxos/{script}")
        return int(source.partition(f"const {declared} = ")[2].partition(";")[0])
    module, _, constant = name.rpartition(".")
    value: float = getattr(importlib.import_module(f"multipaxos.{module}"), constant)
    return value
