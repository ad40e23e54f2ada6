"""
Very low, or *tight*, values for the thresholds and limits of servers and proxies.

Each simulation (a *run*) picks a random subset of them, so that small requests reach rare code
paths. For example, a request of a few bytes then counts as long or costly, and a page (tree node)
of a collection holds three elements.

All servers and proxies of a run get the same values, since some values affect the replicated state.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from random import Random

from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT

SCRIPT_CACHE = "front_end.commands.script_sources.CACHED_BYTES_MAX"
"""The size of the cache of scripts. If it is tight, EVALSHA may get NOSCRIPT at any time."""
THRESHOLDS: Mapping[str, tuple[float, ...]] = {
    "thresholds.LONG_WORDS": (4, 12),
    "thresholds.LONG_CHARACTERS": (130, 500),
    "thresholds.SHORT_CHARACTERS": (20, 300),
    "thresholds.FREE_WORK": (0, 2000),
    "thresholds.WORK_UNDER_WAY": (3000, 20_000),
    "thresholds.DRY_RUN_WORK": (100, 5000),
    "thresholds.DRY_RUN_SECONDS": (-1,),
    "thresholds.NEAR_LIMIT_MIB": (4096,),
    "thresholds.PATIENCE_SECONDS": (-1,),
    "thresholds.GATHERED_MAX": (1, 3),
    "chain.evaluation.EVALUATED_MAX": (1, 2),
    "chain.deadlines.RUN_MAX": (2,),
    "chain.watches.RECENT_KEYS_MAX": (4, 50),
    "chain.watches.FOLLOWED_KEYS_MAX": (1, 4),
    "chain.long_links.KEPT_MESSAGES_MAX": (1, 3),
    "strategies.expiry.REMOVED_TOGETHER": (1, 2),
    "strategies.expiry.MOMENT_SECONDS": (0.1,),
    "strategies.expiry.FOLLOWED_AT_ONCE": (0,),
    "speed.pipelining.DISTANT_SECONDS": (0.02,),
    "speed.pipelining.LINKS_PER_ROUND_TRIP": (1,),
    "machines.pipelines.PIPELINE_COMMANDS_MAX": (2, 4),
    "machines.pipelines.PIPELINE_CHARACTERS_MAX": (30, 200),
    "machines.pieces.PIECE_CHARACTERS": (16, 200),
    "machines.execution.running.MEASURED_TOGETHER": (1, 2),
    "machines.collections.tree.RECORDS_MAX": (3, 6),
    "machines.collections.tree.CHILDREN_MAX": (6, 8),
    "machines.collections.tree.LEAF_CHARACTERS_MAX": (100, 400),
    "machines.commands.selections.READ_TOGETHER": (1, 3),
    "machines.keyspace.page_store.FREED_TOGETHER": (1, 3),
    "machines.keyspace.page_store.WAITING_MAX": (1, 3),
    "machines.keyspace.steps.KEYS_TOGETHER": (1, 2),
    "machines.keyspace.steps.SORTED_TOGETHER": (100,),
    "machines.keyspace.work.WORK_BETWEEN_CHECKS": (100, 5000),
    "loop.slices.SLICE_SECONDS": (-1,),
    "loop.slices.JOBS_MAX": (1,),
    "thresholds.LONG_BYTES": (20, 100),
    "runtime.node.change_log.CHANGES_MAX": (2, 20),
    "runtime.node.change_log.CHARACTERS_MAX": (100,),
    "front_end.port.io_worker.SOCKETS_TOGETHER": (1, 2),
    "front_end.port.io_worker.READ_BYTES": (40,),
    "front_end.commands.relayed.SUBMITTED_MAX": (2, 4),
    "front_end.commands.request_reader._BLOCK_BYTES": (8, 100),
    "front_end.commands.request_reader._PIECE_BYTES": (16, 100),
    "front_end.commands.request_reader._RUN_MIN": (2,),
    "front_end.commands.resp.ITEMS_TOGETHER": (1, 3),
    "front_end.commands.resp.PIECE_CHARACTERS": (12, 120),
    SCRIPT_CACHE: (1000, 2000),
    "front_end.commands.script_tasks.REPLY_WORD_BYTES": (8, 100),
    "runtime.serving.backups.PART_CHARACTERS": (100,),
    "front_end.port.budget.FREE_BYTES": (10,),
    "front_end.port.budget.SHARED_CHARACTERS_MIN": (10,),
    "front_end.port.channels.STEP_WORK": (0,),
    "front_end.port.connection.SIMPLE_IN_A_ROW": (1, 1, 2),
    "front_end.port.connection.HAND_OFF_SECONDS": (0.05, 0.5),
    "front_end.port.connection.GIVEN_UP_SECONDS": (0.001,),
    "front_end.port.delivery.MESSAGES_TOGETHER": (1, 2),
    "front_end.port.delivery.CHARACTERS_TOGETHER": (10,),
    "runtime.serving.subscriber_counts.SUBSCRIPTIONS_MAX": (1,),
    "front_end.port.recorder.AT_ONCE_SECONDS": (0,),
    "runtime.serving.waiters.POPS_TOGETHER": (1, 2),
    "runtime.serving.waiters.KEYS_TOGETHER": (1, 3),
    "front_end.requests.script_jobs.STEPS_TOGETHER": (2,),
    "front_end.requests.script_jobs.BYTES_TOGETHER": (1500,),
    "runtime.scripting.json_reading.KEYS_AT_ONCE": (1,),
    "front_end.requests.scripts.UNDER_WAY_MAX": (1, 2),
    "runtime.scripting.settlement.LINK_CHARACTERS": (10, 200),
    "runtime.scripting.threads.THREADS_MAX": (2,),
    "proxy.upstream.BYTES_UNDER_WAY": (50, 1000),
    "proxy.upstream.WAITS_TOGETHER": (1, 2),
}
"""
Maps the dotted path of each threshold constant to the very low values that a run may give it.

A threshold only selects a code path, so clients must see no difference when it is lowered.
"""


@dataclass(frozen=True, slots=True)
class Limit:
    """A limit that clients may notice if it is tight."""

    values: Mapping[str, tuple[float, ...]]
    """Maps each constant behind this limit to the low values to pick from. All are set together."""
    errors: tuple[str, ...] = ()
    """Substrings of the errors that it may cause."""
    drops: bool = False
    """Whether it may close a connection."""
    value_bytes_max: int = VALUE_LIMIT_DEFAULT
    """The servers' setting for the largest size of a value."""
    share: float = 0.12
    """The fraction of runs in which this limit is set very low."""


LIMITS: tuple[Limit, ...] = (
    Limit(
        # Shrink the constant for one MiB to a few bytes. The default memory quota of 2,048 MiB
        # then becomes 2 to 8 KiB.
        {"machines.keyspace.quota.MIB": (1, 2, 4)},
        errors=("OOM",),
        share=0.35,
    ),
    Limit(
        {
            "machines.requests.RESULT_CHARACTERS_MAX": (300,),
            "machines.requests.TAKEN_BYTES_MAX": (300,),
        },
        errors=("UNKNOWN",),
    ),
    Limit(
        {
            "chain.proxy_sessions.SESSIONS_MAX": (2, 4),
            "chain.proxy_sessions.BYTES_MAX": (500, 5000),
        },
        errors=("UNKNOWN",),
    ),
    Limit(
        {"front_end.commands.request_reader.ARGUMENTS_MAX": (12, 30)},
        errors=("too large", "too many"),
    ),
    Limit({"front_end.commands.script_tasks.COMMANDS_MAX": (3,)}, errors=("calls more than",)),
    Limit(
        {
            "front_end.port.channels.BACKLOG_BYTES_MAX": (100, 1000),
            "runtime.serving.message_log.BYTES_MAX": (100, 1000),
        },
        drops=True,
    ),
    Limit({}, errors=("too large", "too long", "maximum"), value_bytes_max=1500),
    Limit(
        {"front_end.port.connection.IDLE_SECONDS_MAX": (1,)},
        drops=True,
    ),
)

OF_SETTINGS = {"queue_max": ("REFUSED busy",), "sessions_max": ("REFUSED busy", "UNKNOWN")}
"""For each setting of a server, substrings of the errors that it may cause if it is tight."""

TIGHTNESS = (0.0, 0.2, 0.5, 0.9)
"""Each run picks one of these numbers as the probability that any given threshold is lowered."""


def draw_thresholds(seed: int) -> tuple[dict[str, float], list[Limit]]:
    """
    Pick at random which thresholds and limits the run with this *seed* lowers.

    Return the new value of each lowered constant, and the entries of LIMITS that were picked.
    """
    rng = Random(f"{seed}/thresholds")
    tightness = rng.choice(TIGHTNESS)
    limits = [limit for limit in LIMITS if rng.random() < limit.share]
    tight = {name: values for name, values in THRESHOLDS.items() if rng.random() < tightness}
    for limit in limits:
        tight |= limit.values
    return {name: rng.choice(values) for name, values in tight.items()}, limits


def errors_of(settings: Iterable[str]) -> list[str]:
    """Return substrings of the errors that these tight *settings* may cause."""
    return [error for name in settings for error in OF_SETTINGS.get(name, ())]


def has_usual_pages(seed: int) -> bool:
    """Tell whether the run with this *seed* keeps the default size of collection tree nodes."""
    return not any(name.startswith("machines.collections") for name in draw_thresholds(seed)[0])
