"""
Very low values for the thresholds and limits of simulated servers and our Redis proxies.

Each simulation run lowers a random subset of them, so that small requests reach rare code paths.
For example, a request of a few bytes then counts as large or costly, and a page of a collection
holds three elements.

All servers and proxies of a run get the same values, since some values affect the replicated state.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from random import Random

from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT

SCRIPT_CACHE_LIMIT = "front_end.commands.script_sources.CACHED_BYTES_MAX"
"""The size of the script cache. If it is lowered, EVALSHA may get NOSCRIPT at any time."""
THRESHOLDS: Mapping[str, tuple[float, ...]] = {
    "thresholds.LARGE_ARGUMENT_COUNT": (4, 12),
    "thresholds.LARGE_CHARACTERS": (130, 500),
    "thresholds.SMALL_REQUEST_CHARACTERS": (20, 300),
    "thresholds.CHEAP_COST_MAX": (0, 2000),
    "thresholds.IN_FLIGHT_COST_MAX": (3000, 20_000),
    "thresholds.DRY_RUN_COST_MAX": (100, 5000),
    "thresholds.DRY_RUN_SECONDS": (-1,),
    "thresholds.NEAR_LIMIT_MIB": (4096,),
    "thresholds.INLINE_SECONDS_MAX": (-1,),
    "thresholds.SUBMIT_BATCH_MAX": (1, 3),
    "chain.evaluation.EVALUATED_MAX": (1, 2),
    "machines.keyspace.sorted_set.LEAF_ITEMS_MAX": (2,),
    "chain.watches.RECENT_KEYS_MAX": (4, 50),
    "chain.watches.WATCHED_KEYS_MAX": (1, 4),
    "chain.slow_links.DEFERRED_MESSAGES_MAX": (1, 3),
    "strategies.expiry.removal.REMOVALS_PER_LINK_MAX": (1, 2),
    "strategies.expiry.removal.REMOVAL_DELAY_SECONDS": (0.1,),
    "strategies.expiry.removal.INLINE_INDEX_KEYS_MAX": (0,),
    "speed.pipelining.ROUND_TRIP_SECONDS_MIN": (0.02,),
    "speed.pipelining.LINKS_PER_ROUND_TRIP": (1,),
    "machines.pipelines.PIPELINE_COMMANDS_MAX": (2, 4),
    "machines.pipelines.PIPELINE_CHARACTERS_MAX": (30, 200),
    "machines.chunking.CHUNK_CHARACTERS": (16, 200),
    "machines.execution.running.COMMANDS_PER_SIZE_CHECK": (1, 2),
    "machines.collections.tree.LEAF_RECORDS_MAX": (3, 6),
    "machines.collections.tree.CHILDREN_MAX": (6, 8),
    "machines.collections.tree.LEAF_CHARACTERS_MAX": (100, 400),
    "machines.commands.collection_access.READ_BATCH_SIZE": (1, 3),
    "machines.keyspace.page_store.PAGES_FREED_PER_WRITE": (1, 3),
    "machines.keyspace.page_store.GARBAGE_ROOTS_MAX": (1, 3),
    "machines.keyspace.incremental_scan.KEYS_PER_STEP": (1, 2),
    "machines.keyspace.incremental_scan.KEYS_SORTED_PER_STEP": (100,),
    "machines.keyspace.cost.COST_BETWEEN_CHECKS": (100, 5000),
    "loop.time_slices.SLICE_SECONDS": (-1,),
    "loop.time_slices.JOBS_MAX": (1,),
    "thresholds.LARGE_MESSAGE_BYTES": (20, 100),
    "runtime.node.change_log.CHANGES_MAX": (2, 20),
    "runtime.node.change_log.CHARACTERS_MAX": (100,),
    "front_end.port.io_worker.SOCKETS_PER_POLL": (1, 2),
    "front_end.port.io_worker.READ_BYTES": (40,),
    "front_end.commands.proxy_protocol.SUBMITS_IN_FLIGHT_MAX": (2, 4),
    "front_end.commands.request_reader._BLOCK_BYTES": (8, 100),
    "front_end.commands.request_reader._SPLIT_CHUNK_BYTES": (16, 100),
    "front_end.commands.request_reader._SPLIT_ARGUMENTS_MIN": (2,),
    "front_end.commands.resp.CHUNK_ITEMS_MAX": (1, 3),
    "front_end.commands.resp.CHUNK_CHARACTERS": (12, 120),
    SCRIPT_CACHE_LIMIT: (1000, 2000),
    "front_end.commands.script_protocol.REPLY_CHUNK_BYTES": (8, 100),
    "runtime.serving.backups.CHUNK_CHARACTERS": (100,),
    "front_end.port.memory_budget.CLIENT_MEMORY_ALLOWANCE_BYTES": (10,),
    "front_end.port.memory_budget.SHARED_CHARACTERS_MIN": (10,),
    "front_end.port.channels.TIME_SLICE_NS": (0,),
    "front_end.port.hand_off.UNPIPELINED_BEFORE_HAND_OFF": (1, 1, 2),
    "front_end.port.hand_off.HAND_OFF_SECONDS": (0.05, 0.5),
    "front_end.port.read_throttle.HALF_CLOSE_ABORT_SECONDS": (0.001,),
    "front_end.port.pubsub_delivery.BATCH_MESSAGES_MAX": (1, 2),
    "front_end.port.pubsub_delivery.BATCH_CHARACTERS_MAX": (10,),
    "runtime.serving.subscriber_counts.SUBSCRIPTIONS_MAX": (1,),
    "front_end.port.audit_log.TIME_SLICE_SECONDS": (0,),
    "runtime.serving.waiters.POPS_IN_FLIGHT_MAX": (1, 2),
    "runtime.serving.waiters.KEYS_IN_FLIGHT_MAX": (1, 3),
    "front_end.requests.pending_scripts.BATCH_STEPS_MAX": (2,),
    "front_end.requests.pending_scripts.BATCH_BYTES_MAX": (1500,),
    "runtime.scripting.json_decoding.C_SCANNER_KEYS_MAX": (1,),
    "front_end.requests.scripts.IN_FLIGHT_MAX": (1, 2),
    "runtime.scripting.effects.LINK_CHARACTERS_MAX": (10, 200),
    "runtime.scripting.threads.THREADS_MAX": (2,),
    "proxy.upstream.IN_FLIGHT_BYTES_MAX": (50, 1000),
    "proxy.upstream.BLOCKING_CALLS_PER_PING": (1, 2),
}
"""
Maps the dotted path of each threshold constant to the very low values that a run may give it.

A threshold only selects a code path, so clients must see no difference when it is lowered. Each is
documented where it is defined. A time limit of -1 seconds is always exceeded.
"""


@dataclass(frozen=True, slots=True)
class Limit:
    """A limit that clients may notice if it is lowered."""

    values: Mapping[str, tuple[float, ...]]
    """Maps each constant behind this limit to the low values to pick from. All are set together."""
    errors: tuple[str, ...] = ()
    """Substrings of the errors that it may cause. UNKNOWN reports a request's unknown outcome."""
    drops_connections: bool = False
    """Whether it may close a connection."""
    value_bytes_max: int = VALUE_LIMIT_DEFAULT
    """The servers' setting for the largest size of a value."""
    probability: float = 0.12
    """The fraction of runs in which this limit is set very low."""


LIMITS: tuple[Limit, ...] = (
    Limit(
        # Shrink the constant for one MiB to a few bytes. The default memory quota of 2,048 MiB
        # then becomes 2 to 8 KiB.
        {"machines.keyspace.quota.MIB": (1, 2, 4)},
        errors=("OOM",),
        probability=0.35,
    ),
    Limit(
        {
            "machines.requests.RESULT_CHARACTERS_MAX": (300,),
            "machines.requests.POPPED_RESULT_BYTES_MAX": (300,),
        },
        errors=("UNKNOWN",),
    ),
    Limit(
        {
            "chain.proxy_sessions.SESSIONS_MAX": (2, 4),
            "chain.proxy_sessions.LARGE_RESULTS_BYTES_MAX": (500, 5000),
        },
        errors=("UNKNOWN",),
    ),
    Limit(
        {"front_end.commands.request_reader.ARGUMENTS_MAX": (12, 30)},
        errors=("too large", "too many"),
    ),
    Limit({"front_end.commands.script_protocol.COMMANDS_MAX": (3,)}, errors=("calls more than",)),
    Limit(
        {
            "front_end.port.channels.BACKLOG_BYTES_MAX": (100, 1000),
            "runtime.serving.pubsub_backlog.BYTES_MAX": (100, 1000),
        },
        drops_connections=True,
    ),
    Limit({}, errors=("too large", "too long", "maximum"), value_bytes_max=1500),
    Limit(
        {"front_end.port.idle_timeout.IDLE_SECONDS_MAX": (1,)},
        drops_connections=True,
    ),
)

ERRORS_BY_SETTING = {"queue_max": ("REFUSED busy",), "sessions_max": ("REFUSED busy", "UNKNOWN")}
"""For each setting of a server, substrings of the errors that it may cause if it is lowered."""

LOWERING_PROBABILITIES = (0.0, 0.2, 0.5, 0.9)
"""Each run picks one of these numbers as the probability that any given threshold is lowered."""


def choose_thresholds(seed: int) -> tuple[dict[str, float], list[Limit]]:
    """
    Pick at random which thresholds and limits the run with this *seed* lowers.

    Return the new value of each lowered constant, and the entries of LIMITS that were picked.
    """
    rng = Random(f"{seed}/thresholds")
    probability = rng.choice(LOWERING_PROBABILITIES)
    limits = [limit for limit in LIMITS if rng.random() < limit.probability]
    lowered = {name: values for name, values in THRESHOLDS.items() if rng.random() < probability}
    for limit in limits:
        lowered |= limit.values
    return {name: rng.choice(values) for name, values in lowered.items()}, limits


def errors_for_settings(settings: Iterable[str]) -> list[str]:
    """Return substrings of the errors that these lowered *settings* may cause."""
    return [error for name in settings for error in ERRORS_BY_SETTING.get(name, ())]


def has_default_page_size(seed: int) -> bool:
    """Return whether the run with this *seed* keeps the default size of collection tree nodes."""
    lowered, _ = choose_thresholds(seed)
    return not any(name.startswith("machines.collections") for name in lowered)
