"""What is bounded, in words, and which constant of the code bounds it."""

import importlib
import re
from collections.abc import Mapping, Sequence

from tests.docs.documents import read

PLACEHOLDER = re.compile(r"<(?P<constant>[^>]+)>(?P<bytes> bytes)?")
"""Stands for the value of a constant. Round numbers of bytes are written with their unit."""

BOUNDS: Mapping[str, Sequence[str]] = {
    "Clusters": [
        "Members: <machines.charter.MEMBERS_MAX>.",
        (
            "A server's uid: <machines.charter.UID_LENGTH_MAX> bytes. A cluster's name: "
            "<configuration.limits.CLUSTER_LENGTH_MAX> bytes. A host name: "
            "<configuration.address.HOST_LENGTH_MAX> bytes."
        ),
        "Any time setting: <configuration.toml_values.SECONDS_MAX> s.",
    ],
    "Values and commands": [
        (
            "A value: <machines.texts.sizes.VALUE_LIMIT_DEFAULT> bytes, whatever it holds. "
            "`limits.value_bytes_max` can raise this to <configuration.limits.VALUE_BYTES_MAX> "
            "bytes."
        ),
        (
            "All arguments of a command or a transaction, as JSON: "
            "<machines.texts.sizes.COMMAND_BYTES_MAX> bytes. Binary data counts a third more. "
            "Each command of a transaction counts "
            "<front_end.commands.transactions.COMMAND_OVERHEAD_BYTES> bytes more."
        ),
        (
            "The reply to an `MGET`, or to a transaction of more than "
            "<machines.pipelines.PIPELINE_COMMANDS_MAX> commands: "
            "<machines.texts.sizes.REPLY_CHARACTERS_MAX> bytes."
        ),
        (
            "Long replies that the servers keep for the retries of [proxies](proxy.md): "
            "<chain.proxy_sessions.BYTES_MAX> bytes. Published messages that they keep for them: "
            "<runtime.serving.message_log.BYTES_MAX> bytes, or those of "
            "<runtime.serving.message_log.SECONDS_MAX> s."
        ),
        "Watched keys per connection: <front_end.commands.transactions.WATCHED_KEYS_MAX>.",
        (
            "Memory for a transaction's results and new data, beyond its own size: "
            "<machines.execution.running.BUILT_BYTES_MAX> "
            "bytes. What one command of a write holds: <machines.keyspace.work.HELD_BYTES_MAX> "
            "bytes. A write's [work](quota.md#costly-commands) is limited too."
        ),
        (
            "A key: <machines.declaring.syntax.KEY_CHARACTERS_MAX> bytes. A pattern of `KEYS` or "
            "`SCAN`: <machines.texts.patterns.PATTERN_CHARACTERS_MAX> bytes."
        ),
        (
            "A list's element, or a value in a hash or a stream: the limit on values, but at most "
            "<machines.collections.kinds.LARGE_BYTES_MAX> bytes, and "
            "<machines.collections.kinds.LARGE_JSON_BYTES_MAX> bytes with its control characters "
            "escaped. Only the quota limits how many a [collection](explanation/collections.md) "
            "has."
        ),
        "A hash's field, or a set's member: <machines.collections.kinds.ELEMENT_BYTES_MAX> bytes.",
        (
            "A stream's entry: <machines.collections.kinds.ELEMENT_BYTES_MAX> bytes in all. If one "
            "value is larger than that, the rest may have "
            "<machines.collections.streams.BESIDE_LARGE_BYTES_MAX> bytes."
        ),
        "An integer for `INCR`: <machines.keyspace.entries.INTEGER_MAX>.",
        (
            "A number for `INCRBYFLOAT`: <machines.commands.numbers.FLOAT_EXPONENT_MAX> digits "
            "before the point, and <machines.commands.numbers.FLOAT_CHARACTERS_MAX> bytes in all."
        ),
        (
            "A result that is remembered for retries: <machines.requests.RESULT_CHARACTERS_MAX> "
            "bytes; with a pop: <machines.requests.TAKEN_BYTES_MAX> bytes as JSON. The retry of a "
            "request with a longer one learns only that it was applied."
        ),
        (
            "In your own state machine, the nesting depth of a result: "
            "<machines.state_machine.RESULT_DEPTH_MAX>; of a state: "
            "<machines.guard.STATE_DEPTH_MAX>."
        ),
        "A compressed file that a command reads, unpacked: <text_file.UNPACKED_MAX> bytes.",
    ],
    "Client and metrics ports": [
        (
            "Client connections: <front_end.port.context.CONNECTIONS_MAX>, if the open-file "
            "limit allows. One that stalls before its login, or within a request or reply, closes "
            "after <front_end.port.connection.IDLE_SECONDS_MAX> s."
        ),
        "Connections of one Python store for its requests: <client.pool.SESSIONS_MAX>.",
        (
            "Metrics connections: <runtime.monitoring.http_port.CONNECTIONS_MAX>. Idle ones close "
            "after <runtime.monitoring.http_port.IDLE_SECONDS_MAX> s."
        ),
        (
            "A request: <front_end.commands.request_reader.ARGUMENTS_MAX> arguments; a blocking "
            "command, or one that reads and writes no key: "
            "<front_end.commands.command_table.FEW_ARGUMENTS_MAX>. A server or a proxy with less "
            "than 1 GiB of memory takes one argument for each "
            "<front_end.commands.request_reader.MEMORY_PER_ARGUMENT> bytes of it, and requests "
            "of up to 1/<front_end.commands.request_reader.MEMORY_PER_BYTE> of it. A request of "
            "more than <front_end.commands.request_reader.SKIPPED_BYTES_MAX> bytes also ends its "
            "connection."
        ),
        "An inline request: <front_end.commands.request_reader.LINE_BYTES_MAX> bytes.",
        (
            "A request before authentication: "
            "<front_end.commands.request_reader.STRANGERS_ARGUMENTS_MAX> arguments of "
            "<front_end.commands.request_reader.STRANGERS_ARGUMENT_BYTES_MAX> bytes."
        ),
        (
            "A password in a file: <configuration.password.PASSWORD_BYTES_MAX> bytes. The users' "
            "file: <configuration.users.FILE_BYTES_MAX> bytes."
        ),
        "Concurrent backups per server: <runtime.serving.backups.BACKUPS_MAX>.",
        "A request's wait for a majority: <front_end.port.connection.ANSWER_SECONDS_MAX> s.",
        (
            "Long requests that still wait after their clients gave up: "
            "<thresholds.ABANDONED_CHARACTERS_MAX> bytes."
        ),
        (
            "A connection's name: <front_end.commands.redis_commands.NAME_BYTES_MAX> bytes. A "
            "client's id: <chain.fields.CLIENT_LENGTH_MAX> bytes, of which the `name` passed to "
            "`connect` may take <client.servers.NAME_LENGTH_MAX>."
        ),
        (
            "Distinct patterns that one user subscribes to at a server: "
            "<front_end.port.channels.PATTERNS_MAX>, of "
            "<front_end.commands.subscriptions.NAME_CHARACTERS_MAX> bytes each. Their parts after "
            "a `*`: <front_end.port.channels.SEARCHED_CHARACTERS_MAX> bytes in all. A channel may "
            "be as long as a key."
        ),
        (
            "Messages that a subscriber has yet to read: "
            "<front_end.port.channels.BACKLOG_BYTES_MAX> bytes; that a server has yet to "
            "deliver: <front_end.port.channels.UNDELIVERED_BYTES_MAX> bytes."
        ),
        (
            "Channels of one server whose subscribers count in `PUBLISH` and `PUBSUB` at the other "
            "servers: its oldest "
            "<runtime.serving.census.NAMES_MAX>, with <runtime.serving.census.CHARACTERS_MAX> "
            "bytes in all."
        ),
        (
            "A reply to `multipaxos history`: "
            "<runtime.serving.questions.HISTORY_COUNT_MAX> "
            "links, <runtime.node.status.HISTORY_BYTES_MAX> bytes."
        ),
    ],
    "Scripts": [
        (
            "Requests that can wait for a slow script without blocking other keys: "
            "<chain.request_queue.HELD_MAX>."
        ),
        "A script's source: as much as a value.",
        ("The keys of its call: <front_end.commands.script_commands.SCRIPT_KEYS_MAX>."),
        (
            "Its processor time: <front_end.commands.script_tasks.SECONDS_MAX> s, and up to "
            "<front_end.commands.script_tasks.SECONDS_WITH_COMMANDS_MAX> s with its "
            "commands, of which it may call <front_end.commands.script_tasks.COMMANDS_MAX>."
        ),
        "Its time by the clock: <front_end.commands.script_tasks.WAIT_SECONDS_MAX> s.",
        (
            "Lua's memory with its garbage, and the state's growth: "
            "<front_end.commands.script_tasks.MEMORY_BYTES_MAX> bytes each."
        ),
        (
            "Its writes and its reply together: "
            "<front_end.commands.script_tasks.DATA_BYTES_MAX> bytes. Binary data counts a "
            "third more, as does a reply of over 1 MiB that is not ASCII."
        ),
        (
            "What `cjson.decode` reads: "
            "<runtime.scripting.json_reading.JSON_BYTES_MAX> bytes, "
            "with <runtime.scripting.json_reading.JSON_ITEMS_MAX> items."
        ),
        "The script cache: <front_end.commands.script_sources.CACHED_BYTES_MAX> bytes.",
    ],
    "What a server keeps": [
        (
            "History: <configuration.limits.HISTORY_MAX> links by default, and "
            "<runtime.storage.log_storage.HISTORY_BYTES_MAX> bytes; with SQLite "
            "<runtime.storage.link_rows.HISTORY_BYTES_MAX> bytes."
        ),
        (
            "Recent changes for watchers: <runtime.node.change_log.CHANGES_MAX>, and "
            "<runtime.node.change_log.CHARACTERS_MAX> bytes, counting the values and pages that "
            "they replaced."
        ),
        "Unread console output: <runtime.operations.log_output.WAITING_BYTES_MAX> bytes.",
    ],
    "The lab": [
        (
            "A script: <instruments.lab.script.LINES_MAX> lines of "
            "<instruments.lab.script.LINE_LENGTH_MAX> bytes. One change adds up to "
            "<instruments.lab.forking.COMMANDS_MAX> commands."
        ),
        (
            "A run: <instruments.lab.play.EVENTS_MAX> events, computed in "
            "<instruments.lab.play.PLAY_SECONDS_MAX> s. Linearizability is checked for up to "
            "<instruments.lab.calls.CALLS_MAX> requests."
        ),
        "A trace: <instruments.lab.trace_files.EVENTS_MAX> events.",
        "The delay of a message in a live cluster: <runtime.peers.faults.DELAY_SECONDS_MAX> s.",
        "A shared URL: <instruments/lab/static/share-link.js:SHARE_LINK_MAX> bytes.",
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
        "ORIGINS_MAX",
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
