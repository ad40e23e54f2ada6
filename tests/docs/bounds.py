"""
The text of the manual's page on limits, with placeholders for the constants in the code.

``generated.py`` fills in the values. ``test_generated.py`` checks that each ``*_MAX`` constant is
either mentioned here or listed as internal. The lab is the browser UI for studying Paxos runs, and
the proxy forwards Redis clients' commands to the servers.
"""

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
            "processor time](quota.md#costly-commands) is also limited."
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
            "limits the number of elements in a [collection](explanation/collections.md)."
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
            "<text_file.DECOMPRESSED_CHARACTERS_MAX> bytes after decompression."
        ),
        (
            "The objects with [unknown fields](reference/clients.md#unknown-fields) that a typed "
            "dict remembers: all that are still in use. It frees the others after reading about "
            "<client.codecs.origin_registry.SWEEP_BYTES_MIN> more bytes of such values, or more if "
            "many are in use."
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
            "<front_end.port.connection.ANSWER_SECONDS_MAX> s."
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
            "links, and <runtime.node.status.HISTORY_BYTES_MAX> bytes."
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

INTERNAL = frozenset(
    {
        "ADDRESS_LENGTH_MAX",
        "ADMIN_COMMAND_CHARACTERS_MAX",
        "ARGUMENT_BYTES_MAX",
        "ATTEMPTS_MAX",
        "BACKGROUND_SAVE_SECONDS_MAX",
        "BACKOFF_FRACTION_MAX",
        "BACKOFF_SECONDS_MAX",
        "BACKOFF_SLICE_SECONDS_MAX",
        "BACKUP_IDLE_SECONDS_MAX",
        "BATCHED_CONFLICTS_MAX",
        "BATCH_BYTES_MAX",
        "BATCH_CHARACTERS_MAX",
        "BATCH_COMMANDS_MAX",
        "BATCH_MESSAGES_MAX",
        "BATCH_STEPS_MAX",
        "BEHIND_SECONDS_MAX",
        "BUCKET_SIZE_MAX",
        "BUFFERED_CHANGES_MAX",
        "BUFFERED_VALUE_LENGTH_MAX",
        "BYTES_PER_CHARACTER_MAX",
        "CACHED_LINKS_MAX",
        "CALLS_PER_COMMIT_MAX",
        "CHAINS_MAX",
        "CHEAP_ARGUMENTS_MAX",
        "CHILDREN_MAX",
        "CHUNK_ITEMS_MAX",
        "CLAIM_BYTES_MAX",
        "COMMAND_COST_MAX",
        "COMPARED_CHARACTERS_MAX",
        "COMPILED_BYTES_MAX",
        "CONFLICTS_MAX",
        "CONFLICT_BACKOFF_SECONDS_MAX",
        "CONNECTIONS_MAX",
        "CONNECT_SECONDS_MAX",
        "COST_MAX",
        "CUT_OFF_SECONDS_MAX",
        "C_SCANNER_KEYS_MAX",
        "DATAGRAM_BYTES_MAX",
        "DECIDED_LINKS_MAX",
        "DEDICATED_STREAMS_MAX",
        "DEFERRED_MESSAGES_MAX",
        "DIGESTS_MAX",
        "DIGEST_CHARACTERS_MAX",
        "DIGEST_MAX",
        "DRAIN_SECONDS_MAX",
        "EMBSTR_BYTES_MAX",
        "ENTRIES_MAX",
        "ERROR_CODES_MAX",
        "ESCAPE_BYTES_MAX",
        "EVALUATED_MAX",
        "EXIT_SECONDS_MAX",
        "EXPIRY_SECONDS_MAX",
        "FILE_BYTES_MAX",
        "FINGERPRINTED_CHARACTERS_MAX",
        "FORWARDS_AT_ONCE_MAX",
        "FORWARD_CHARACTERS_MAX",
        "FRAME_BYTES_MAX",
        "GAP_SECONDS_MAX",
        "GARBAGE_BYTES_MAX",
        "GARBAGE_ROOTS_MAX",
        "GROWTH_FACTOR_MAX",
        "HANDSHAKE_SECONDS_MAX",
        "HASH_LISTPACK_ENTRIES_MAX",
        "HEADER_BYTES_MAX",
        "HEADER_FIELDS_CHARACTERS_MAX",
        "HEX_DIGITS_MAX",
        "HOSTS_MAX",
        "IDLE_MILLISECONDS_MAX",
        "IDLE_SECONDS_MAX",
        "ID_LENGTH_MAX",
        "ID_MAX",
        "INCARNATION_ID_LENGTH_MAX",
        "INLINE_INDEX_KEYS_MAX",
        "INLINE_WATCHERS_MAX",
        "INTEGER_MAX",
        "INTSET_ENTRIES_MAX",
        "IN_FLIGHT_MAX",
        "ITEM_BYTES_MAX",
        "JOBS_MAX",
        "JOIN_LAG_LINKS_MAX",
        "KEPT_CHARACTERS_MAX",
        "KEPT_LINKS_MAX",
        "KEYS_IN_FLIGHT_MAX",
        "KEY_FILE_BYTES_MAX",
        "KEY_PROBE_BYTES_MAX",
        "LAG_LINKS_MAX",
        "LARGE_SAVE_SECONDS_MAX",
        "LATITUDE_MAX",
        "LEAF_CHARACTERS_MAX",
        "LEAF_RECORDS_MAX",
        "LEASE_SECONDS_MAX",
        "LEGACY_JSON_BYTES_MAX",
        "LINE_BYTES_MAX",
        "LINE_CHARACTERS_MAX",
        "LINKS_MAX",
        "LINK_BYTES_MAX",
        "LINK_CHARACTERS_MAX",
        "LISTPACK_VALUE_BYTES_MAX",
        "LIST_BYTES_MAX",
        "LOCK_BYTES_MAX",
        "LOG_BYTES_MAX",
        "LONGITUDE_MAX",
        "MASTER_CONNECT_FRACTION_MAX",
        "MASTER_CONNECT_SECONDS_MAX",
        "MESSAGE_BYTES_MAX",
        "MESSAGE_CHARACTERS_MAX",
        "MISMATCHES_MAX",
        "NAME_LENGTH_MAX",
        "NUMBER_MAX",
        "OFFERS_MAX",
        "PACKET_BYTES_MAX",
        "PARAMETERS_MAX",
        "PATTERN_COST_MAX",
        "PAUSE_SECONDS_MAX",
        "PENDING_BYTES_MAX",
        "PIPELINED_CHARACTERS_MAX",
        "PIPELINED_RESULTS_MAX",
        "PIPELINE_CHARACTERS_MAX",
        "POLLS_MAX",
        "POPS_IN_FLIGHT_MAX",
        "PORT_MAX",
        "PROBES_MAX",
        "PROBE_ROUND_SECONDS_MAX",
        "PROBE_TIMEOUT_SECONDS_MAX",
        "PROBING_PEERS_MAX",
        "PROCESS_RUNS_MAX",
        "QUEUE_HEAD_SECONDS_MAX",
        "QUEUE_WAIT_FRACTION_MAX",
        "QUEUE_WAIT_SECONDS_MAX",
        "QUICK_COST_MAX",
        "RANK_MAX",
        "RANK_RUN_MAX",
        "READ_BATCH_MAX",
        "REASON_LENGTH_MAX",
        "RECENT_KEYS_MAX",
        "RELEASE_DIGITS_MAX",
        "REMOVALS_PER_LINK_MAX",
        "REPLACED_IN_CHAIN_MAX",
        "REPLACED_IN_STAMP_MAX",
        "REPLIES_MAX",
        "REQUEST_COST_MAX",
        "RESENT_CHARACTERS_MAX",
        "RESERVED_KEY_CHARACTERS_MAX",
        "REST_SECONDS_MAX",
        "RETIRED_MAX",
        "RETRY_SECONDS_MAX",
        "ROLLBACK_PROBES_MAX",
        "SAMPLED_ITEMS_MAX",
        "SCAN_CHARACTERS_MAX",
        "SCAN_STEPS_MAX",
        "SCHEDULE_RECORD_CHARACTERS_MAX",
        "SCOUT_SECONDS_MAX",
        "SELECT_SOCKETS_MAX",
        "SEPARATE_CONDITIONS_MAX",
        "SEPARATOR_CHARACTERS_MAX",
        "SERVERS_MAX",
        "SESSIONS_MAX",
        "SET_LISTPACK_ENTRIES_MAX",
        "SHORT_VALUE_CHARACTERS_MAX",
        "SHORT_WAITING_BYTES_MAX",
        "SHORT_ZERO_RUN_MAX",
        "SHOWN_ARGUMENTS_MAX",
        "SHOWN_BYTES_MAX",
        "SHOWN_CHARACTERS_MAX",
        "SILENCE_SECONDS_MAX",
        "SILENT_INTERVALS_MAX",
        "SINGLE_MESSAGE_CHARACTERS_MAX",
        "SKIPPED_ARGUMENTS_MAX",
        "SKIPPED_NUMBERS_MAX",
        "SLOW_ATTEMPT_FRACTION_MAX",
        "SLOW_LINKS_MAX",
        "SPARSE_BYTES_MAX",
        "SPARSE_RANK_MAX",
        "STALL_SECONDS_MAX",
        "STAMP_CHARACTERS_MAX",
        "STORED_CHARACTERS_MAX",
        "STRING_BYTES_MAX",
        "SUBJECTS_MAX",
        "SUBMITS_IN_FLIGHT_MAX",
        "SUBSCRIBE_SECONDS_MAX",
        "SUBSCRIPTIONS_MAX",
        "SUMMARY_KEYS_MAX",
        "THREADS_MAX",
        "TIMEOUT_FACTOR_MAX",
        "TIMER_DELAY_SECONDS_MAX",
        "TRACKED_SCRIPTS_MAX",
        "TRAILING_LINES_MAX",
        "TRANSACTION_COST_MAX",
        "TRANSFER_LINKS_MAX",
        "TRIES_MAX",
        "TRIMMED_BYTES_MAX",
        "TRIM_BATCHES_MAX",
        "TRIM_BATCH_ENTRIES_MAX",
        "TTL_MICROSECONDS_MAX",
        "UNANSWERED_PROBES_MAX",
        "UNDELAYED_FAILURES_MAX",
        "UNINTERRUPTED_ITEMS_MAX",
        "UNKNOWN_HOST_CONNECTIONS_MAX",
        "UNKNOWN_PEERS_MAX",
        "UNMERGED_WRITES_MAX",
        "UNMETERED_RECORDS_MAX",
        "UNSPLIT_CHILDREN_MAX",
        "UPDATE_OVERHEAD_BYTES_MAX",
        "WAITING_BYTES_MAX",
        "WAITS_MAX",
        "WAIT_SECONDS_MAX",
        "WATCHED_KEYS_MAX",
        "WINDOW_CHARACTERS_MAX",
        "WINDOW_LINKS_MAX",
        "WRITTEN_KEYS_MAX",
    }
)
"""The limits that the manual leaves out. Each is explained where it is defined."""


def constant_value(name: str) -> float:
    """Return the value of ``module.NAME`` or ``path.js:NAME``, both relative to ``multipaxos``."""
    script, _, declared = name.partition(":")
    if declared:
        source = read(f"src/multipaxos/{script}")
        return int(source.partition(f"const {declared} = ")[2].partition(";")[0])
    module, _, constant = name.rpartition(".")
    value: float = getattr(importlib.import_module(f"multipaxos.{module}"), constant)
    return value
