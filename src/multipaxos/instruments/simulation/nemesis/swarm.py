"""
Swarm configurations: random, unusual conditions for a simulation run, such as tight limits.

Many bugs hide behind a limit that an ordinary run never reaches, or between two servers that
differ. So a configuration may lower limits from thousands to one or two, give the servers different
strategies and settings, and add faults that protocol events trigger. Each configuration does only
some of these things, because they can mask each other (Groce et al., Swarm Testing, 2012). The
option ``--variety`` selects a configuration by its number.

The strings passed to ``RandomSource`` are arbitrary labels that only seed the choices. Changing
them would change the runs.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.composition import (
    MASTER_ONLY_STRATEGIES,
    NON_TEXTBOOK_STRATEGIES,
    UNREMOVABLE_STRATEGIES,
    dependencies_of,
    remaining_strategies,
    with_quorums,
)
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, PermanentFailure
from multipaxos.instruments.simulation.nemesis.schedule import Fault, random_fault
from multipaxos.instruments.simulation.nemesis.triggers import Trigger, TriggerCondition
from multipaxos.instruments.simulation.network import MessageFaults, NetworkModel
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.instruments.simulation.servers.server import ReplicaSpec

SWARM_SEED_MAX = 999_999_999
"""The highest number that ``--variety`` accepts. Each number selects one swarm configuration."""

LIVENESS_STRATEGIES = ("resolution", "sync")
"""The mixins that every server needs for progress: those for retrying rounds and for catch-up."""

SMALL_LIMITS: Final[Mapping[str, tuple[int, ...]]] = {
    "part_characters": (1, 1, 12),  # The size of a snapshot chunk.
    "kept_links_max": (1, 1, 2, 5),  # Recent links, kept for lagging peers.
    "message_characters_max": (1, 60),
    "forwards_at_once_max": (1, 2),  # Requests forwarded to the master together.
    "link_characters_max": (1, 80),
    "decided_links_max": (0, 1, 3),  # Decided links that may stay unsaved.
    "link_bytes_max": (1500, 4000),
}
"""
For each size limit of the servers, the unusually small values to choose from. The keys are the
names of class attributes.
"""

SETTING_CHOICES: Final[Mapping[str, tuple[float, ...]]] = {
    "retransmit_seconds": (0.1, 0.3),
    "takeover_seconds": (0.2, 1.0),  # Before a server completes a peer's stalled proposal.
    "backoff_seconds_max": (0.02, 0.2),
    "sync_seconds": (0.5, 3.0),  # Between reports of a server's log position.
    "catch_up_seconds": (0.01, 0.1),
    "settle_seconds": (0.001, 1.0),  # How long decided links may stay unsaved.
    "tell_seconds": (0.0001, 0.05, 0.5),  # How long a decision waits to be piggybacked.
    "election_seconds_max": (0.001, 0.01),
    "lease_reads": (True,),
    "queue_max": (1, 3),
    "sessions_max": (2, 50),  # Client sessions, which deduplicate retries.
}
"""For each setting, the non-default values to choose from."""

LEASE_CHOICES = ((0.3, 0.1), (1.0, 0.5), (1.0, 0.9), (1.0, 0.05), (3.0, 0.5), (3.0, 0.05))
"""
The choices for a master's lease, as pairs of seconds: its length, and how long before its end it is
renewed.
"""

MISSING_STRATEGY_PROBABILITIES = (0.0, 0.15, 0.4)
"""
The choices for the probability that a server lacks any given optional protocol feature. Each
configuration picks one of these probabilities.
"""

UNOPTIMIZED_PROBABILITY = 0.15
"""The probability that a server lacks all protocol optimizations, in runs whose servers differ."""

SMALL_LIMIT_PROBABILITIES = (0.2, 0.6, 1.0, 1.0)
"""The choices for the probability that any given limit gets a value from SMALL_LIMITS."""

FIRST_TRIGGERED_FAULT_NUMBER = 1_000_001
"""
The first id for faults that wait for a protocol event. It is high enough not to clash with the ids
of the faults that occur at a fixed time.
"""
TRIGGER_PROBABILITIES = (0.0, 0.3, 0.6)
"""The choices for the probability that any given kind of protocol event triggers a fault."""
TRIGGER_DELAYS_SECONDS = (0.0, 0.0005, 0.002, 0.01, 0.1, 0.3, 0.9)
"""
The choices for the delay, in seconds, between a protocol event and the fault that it sets off. The
longest is about the length of the master's lease.
"""
OUTAGES_SECONDS = (0.001, 0.01, 0.3, 0.3, 1.5, 5.0)
TRIGGER_COUNTS = (1, 1, 2, 2, 3, 3, 5, 8, 13, 21, 34, 55)
"""The choices for n, where a fault occurs at the n-th occurrence of a given protocol event."""
REPEATING_OUTAGE_SECONDS_MAX = 0.3
"""
A fault that is set off by a protocol event may occur repeatedly only if it lasts at most this many
seconds. Repeating a longer fault could block all progress.
"""

FIELD_CHOICES: Final[Mapping[str, tuple[str, tuple[float, ...]]]] = {
    "quorum_shift": ("shift", (0, 0, 0, -1, 1)),
    "late_retry_fraction": ("echoes", (0.0, 0.1, 0.5)),
    # A latency of 0.1 seconds between servers tests messages that arrive after their Paxos round
    # or lease has ended, or after their sender has died.
    "latency_seconds": ("distance", (0.0, 0.0, 0.1)),
    "extra_keys": ("entries", (0, 0, 3, 9)),
    "retry_interval_factor": ("patience", (1.0, 1.0, 0.1, 0.02)),
    "duplicate_delay_seconds": ("stragglers", (0.0, 1.0, 5.0, 15.0)),
    # Old messages are replayed at intervals that are shorter than any lease of the master.
    "replay_interval_seconds": ("replays", (0.0, 0.0, 0.05, 0.15)),
    # With a speedup, even a short run has many faults.
    "fault_speedup": ("tempo", (1, 1, 3, 8)),
}
"""
The fields of :class:`SwarmConfig` that are simply picked at random from a list. Each field's name
maps to a pair: a label that seeds the random choice, and the values to choose from.
"""

SHORT_TIMEOUTS_PROBABILITY = 0.7
"""The probability that a run with long network delays also gets the SHORT_TIMEOUTS."""
SHORT_TIMEOUTS: Final[Mapping[str, float]] = {
    "retransmit_seconds": 0.2,
    "takeover_seconds": 0.4,
    "backoff_seconds_min": 0.2,
    "backoff_seconds_max": 1.0,
}
"""
Timeouts so short that a server retransmits, or takes over a round, before an answer can arrive.

Paxos rounds for the same log entry then overlap, and a proposer may still get votes for a round it
has abandoned.
"""

HAND_OVER_COUNTS = (0, 0, 3, 8)
"""The choices for how many times an operator asks the master to hand over to another server."""

SAVE_DURATIONS_SECONDS = (0.0, 0.0, 0.002, 0.011, 0.011, 0.05, 1.5)
"""
The choices for the seconds that a save takes. The middle values are slow enough that the server
saves in a background thread. The highest is a disk that nearly hangs.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerConfig:
    """
    How one server differs from the others.

    *settings* holds its own settings. *missing_strategies* names the strategies that it lacks.
    *starts_at* is the time of its first start. *save_seconds* is how long a save to disk takes.
    """

    settings: Mapping[str, float]
    missing_strategies: frozenset[str]
    starts_at: float
    save_seconds: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmConfig:
    """
    The unusual conditions of a run: its servers, network, faults and clients. By default, none.

    *message_faults* and the fields after it are set only by a fault profile, which stresses one
    part of the protocol; see the module ``fault_profiles``.
    """

    limits: Mapping[str, int] = field(default_factory=dict)
    """Tight limits for all servers, by the name of their class attribute."""
    quorum_shift: int = 0
    """
    How far the quorum of Paxos' phase 1 exceeds a majority; it may be negative. The quorum of phase
    2 changes by as much in the other direction.
    """
    servers: Mapping[PeerID, ServerConfig] = field(default_factory=dict)
    triggered_faults: tuple[Fault, ...] = ()
    """The faults that are set off by a protocol event rather than at a fixed time."""
    late_retry_fraction: float = 0.0
    """The fraction of requests that are sent again long after they were answered."""
    reads_after_writes: bool = False
    """Whether extra clients read at every server right after each acknowledged write."""
    latency_seconds: float = 0.0
    """The least time that a message takes between servers."""
    has_short_timeouts: bool = False
    """Whether distant servers have timeouts that expire before an answer can arrive."""
    extra_keys: int = 0
    """The number of extra keys with which the replicated dictionary is filled at the start."""
    retry_interval_factor: float = 1.0
    """The factor by which the clients' retry interval is scaled."""
    duplicate_delay_seconds: float = 0.0
    """The longest delay of a late copy of a message."""
    replay_interval_seconds: float = 0.0
    """
    The interval at which old messages are sent again; 0 for never.

    This field is copied into the run's :class:`FaultPlan`. So are the fields *hand_over_count*,
    *stale_vote_probability* and *permanent_failure*, which that class describes.
    """
    hand_over_count: int = 0
    batches_requests: bool = False
    """Whether a server handles the requests that arrive at the same instant in one batch."""
    fault_speedup: int = 1
    """How many times faster than usual the scheduled faults come and go."""
    message_faults: Mapping[type, MessageFaults] = field(default_factory=dict)
    """Special probabilities of loss, duplication and delay for some kinds of message."""
    has_sticky_clients: bool = False
    """Whether a client keeps waiting for a working server, instead of retrying at another one."""
    rewrites_extra_keys: bool = False
    """Whether every write changes all of the *extra_keys*."""
    sends_flushdb: bool = False
    """Whether many writes are FLUSHDB."""
    stale_vote_probability: float = 0.0
    permanent_failure: PermanentFailure | None = None
    apply_seconds_max: float = 0.0
    """The longest time that a server takes to apply one log entry."""

    def replica_specs(
        self,
        strategies: Sequence[str],
        settings: Settings,
        *,
        bug: str | None,
        from_old_release: bool,
    ) -> dict[PeerID, ReplicaSpec]:
        """
        Return each server's class and settings, given the default *strategies* and *settings*.

        If *from_old_release* is true, the cluster was created by an older release, which did not
        record the setting ``sessions_max`` in the log. The servers then each use their own value,
        and these values must agree. So in that case all servers keep the default ``sessions_max``.
        """
        composed: dict[frozenset[str], type[BaseReplicatedValue]] = {}
        specs = {}
        for uid, server in self.servers.items():
            without = server.missing_strategies
            if without not in composed:
                remaining = remaining_strategies(strategies, without)
                base = self.with_quorums(compose_with(remaining, bug))
                composed[without] = type("VariedReplicatedValue", (base,), dict(self.limits))
            overrides: dict[str, Any] = {**server.settings, **self.timeout_overrides}
            if from_old_release:
                overrides.pop("sessions_max", None)
            specs[uid] = ReplicaSpec(composed[without], replace(settings, **overrides))
        return specs

    def with_strategy_everywhere(self, strategy: str) -> "SwarmConfig":
        """Return a copy of this configuration in which no server lacks *strategy*."""
        servers = {
            uid: replace(server, missing_strategies=server.missing_strategies - {strategy})
            for uid, server in self.servers.items()
        }
        return replace(self, servers=servers)

    @property
    def timeout_overrides(self) -> Mapping[str, float]:
        """The SHORT_TIMEOUTS if they are enabled and a latency is set; otherwise empty."""
        return SHORT_TIMEOUTS if self.has_short_timeouts and self.latency_seconds else {}

    def with_quorums(self, replica_class: type[BaseReplicatedValue]) -> type[BaseReplicatedValue]:
        """
        Return *replica_class* with its quorum sizes changed by *quorum_shift*.

        A class that chooses its own quorums, as some injected bugs do, is returned unchanged.
        """
        servers = len(self.servers)
        majority = servers // 2 + 1
        promise_size = min(max(1, majority + self.quorum_shift), servers)
        if not self.quorum_shift or "choose_quorums" in vars(replica_class):
            return replica_class
        return with_quorums(
            replica_class, promise_size=promise_size, accept_size=servers + 1 - promise_size
        )

    def network_model(self, base: NetworkModel) -> NetworkModel:
        """Return the model *base* with this configuration's message faults and delays applied."""
        if self.message_faults:
            base = replace(base, hindrances=self.message_faults)
        if not self.latency_seconds:
            return base
        longest = 3 * self.latency_seconds
        if self.latency_seconds >= base.delay_seconds_min:
            longest = max(base.delay_seconds_max, longest)
        return replace(base, delay_seconds_min=self.latency_seconds, delay_seconds_max=longest)

    def describe(self, strategies: Sequence[str]) -> Iterator[str]:
        """Yield a description of the configuration, line by line."""
        if self.limits:
            yield f"limits: {_format_settings(self.limits)}"
        if self.quorum_shift < 0:
            yield "quorums: fewer promises than a majority, and more acceptances"
        elif self.quorum_shift > 0:
            yield "quorums: fewer acceptances than a majority, and more promises"
        if self.timeout_overrides:
            yield f"hasty: {_format_settings(self.timeout_overrides)}"
        for uid, server in self.servers.items():
            yield f"server {uid}: {_describe_server(server, strategies)}"
        yield from self._describe_faults_and_clients()

    def _describe_faults_and_clients(self) -> Iterator[str]:
        if self.fault_speedup > 1:
            yield f"tempo: faults come and go {self.fault_speedup} times as fast"
        if self.duplicate_delay_seconds:
            seconds = self.duplicate_delay_seconds
            yield f"stragglers: up to {seconds:g} s late, or ahead of lookalikes"
        if self.extra_keys:
            yield f"entries: a dictionary has {self.extra_keys} more from the beginning"
        if self.rewrites_extra_keys:
            yield "churn: each write changes all of these entries"
        if self.sends_flushdb:
            yield "flushes: one write in three empties a dictionary"
        if self.retry_interval_factor < 1:
            factor = self.retry_interval_factor
            yield f"patience: clients ask the next server after {factor:.0%} of the time"
        if self.has_sticky_clients:
            yield "loyalty: clients ask the next server only if theirs has failed"
        if self.reads_after_writes:
            yield "listeners: somebody reads at each server whenever an update was answered"
        if self.late_retry_fraction:
            fraction = self.late_retry_fraction
            yield f"echoes: {fraction:.0%} of the requests are asked once more, much later"


def _describe_server(server: ServerConfig, strategies: Sequence[str]) -> str:
    phrases = []
    if server.settings:
        phrases.append(_format_settings(server.settings))
    phrases += [f"without {name}" for name in strategies if name in server.missing_strategies]
    if server.starts_at:
        phrases.append(f"starts at {server.starts_at:g} s")
    if server.save_seconds:
        phrases.append(f"saves in {server.save_seconds:g} s")
    return ", ".join(phrases) or "as usual"


def _format_settings(numbers: Mapping[str, float]) -> str:
    return ", ".join(f"{name} {number:g}" for name, number in numbers.items())


def random_swarm_config(
    number: int, uids: Sequence[PeerID], strategies: Sequence[str]
) -> SwarmConfig:
    """
    Return configuration number *number* for the servers *uids*, which normally run *strategies*.

    Each random choice is seeded with its own name. So adding a server, strategy, limit, setting or
    trigger leaves all other choices as they were.
    """
    source = RandomSource(f"{number}/variety")
    small_limit_probability = source.choice("tightness", SMALL_LIMIT_PROBABILITIES)
    servers = _random_server_configs(source, uids, strategies)
    random_values: dict[str, Any] = {
        name: source.choice(label, choices) for name, (label, choices) in FIELD_CHOICES.items()
    }
    limits = {}
    for name, small_values in SMALL_LIMITS.items():
        if source.happens(name, small_limit_probability):
            limits[name] = source.choice(name, small_values)
    has_latency = random_values["latency_seconds"] > 0
    hand_over_count = 0
    if "hand-over" in strategies:
        hand_over_count = source.choice("hand-overs", HAND_OVER_COUNTS)
    return SwarmConfig(
        limits=limits,
        servers=servers,
        triggered_faults=tuple(_random_triggered_faults(source.child("aims"))),
        reads_after_writes=source.happens("listeners", 0.5),
        has_short_timeouts=has_latency and source.happens("haste", SHORT_TIMEOUTS_PROBABILITY),
        hand_over_count=hand_over_count,
        batches_requests=source.happens("gathers", 0.5),
        **random_values,
    )


def _random_server_configs(
    source: RandomSource, uids: Sequence[PeerID], strategies: Sequence[str]
) -> dict[PeerID, ServerConfig]:
    missing_probability = source.choice("share", MISSING_STRATEGY_PROBABILITIES)
    are_identical = source.happens("alike", 0.5)
    has_late_starts = source.happens("late", 0.3)
    servers = {}
    for uid in uids:
        server_source = source.child(uid)
        if are_identical:
            config_source = source.child("all")
            is_unoptimized = False
        else:
            config_source = server_source
            is_unoptimized = server_source.happens("plain", UNOPTIMIZED_PROBABILITY)
        starts_at = 0.0
        if has_late_starts and server_source.happens("late", 0.4):
            starts_at = round(20.0 * server_source.fraction("start"), 1)
        servers[uid] = ServerConfig(
            settings=_random_settings(config_source.child("settings")),
            missing_strategies=_random_missing_strategies(
                config_source.child("without"),
                strategies,
                probability=missing_probability,
                is_unoptimized=is_unoptimized,
            ),
            starts_at=starts_at,
            save_seconds=config_source.choice("save", SAVE_DURATIONS_SECONDS),
        )
    return servers


def _random_missing_strategies(
    source: RandomSource, strategies: Sequence[str], *, probability: float, is_unoptimized: bool
) -> frozenset[str]:
    # Do not pick the strategy "express". It is a fast path that needs all the other strategies, so
    # it is dropped automatically when one of them is missing.
    strategies = [name for name in strategies if name != "express"]
    optional = [
        name for name in strategies if name not in (*UNREMOVABLE_STRATEGIES, *LIVENESS_STRATEGIES)
    ]
    missing = {name for name in optional if source.happens(name, probability)}
    if is_unoptimized:
        missing.update(
            name for name in NON_TEXTBOOK_STRATEGIES if name in strategies
        )  # Not textbook Paxos.
    if source.happens("--elect-master", probability / 2):
        missing.update(name for name in MASTER_ONLY_STRATEGIES if name in strategies)
    # The last loop below puts back every strategy that a remaining strategy needs. "heartbeats" and
    # "pipelining" need "master", so "master" would nearly always be put back. To avoid that, first
    # drop each of those two if a strategy that it needs is missing.
    for name in ("heartbeats", "pipelining"):
        if name in strategies and not missing.isdisjoint(dependencies_of(name)):
            missing.add(name)
    for name in strategies:
        if name not in missing:
            missing.difference_update(dependencies_of(name))
    return frozenset(missing)


def _random_settings(source: RandomSource) -> dict[str, float]:
    settings = {}
    for name, choices in SETTING_CHOICES.items():
        if source.happens(name, 0.3):
            settings[name] = source.choice(name, choices)
    if source.happens("lease", 0.6):
        lease_seconds, head_start_seconds = source.choice("lease", LEASE_CHOICES)
        settings["lease_seconds"] = lease_seconds
        settings["renewal_head_start_seconds"] = head_start_seconds
    return settings


def _random_triggered_faults(source: RandomSource) -> Iterator[Fault]:
    shuffled_kinds = sorted(FaultKind, key=source.fraction)
    kinds = shuffled_kinds[:4]
    probability = source.choice("share", TRIGGER_PROBABILITIES)
    # Most of the chosen triggers never occur in a given run, so fewer faults are injected than are
    # generated here.
    triggers = [trigger for trigger in Trigger if source.happens(trigger.name, probability)]
    for number, trigger in enumerate(triggers):
        child_source = source.child(trigger.name)
        outage_seconds_max = child_source.choice("outage", OUTAGES_SECONDS)
        condition = TriggerCondition(
            trigger,
            count=child_source.choice("count", TRIGGER_COUNTS),
            targets_source=child_source.happens("hits", 0.7),  # Hit the event's own server.
            repeats=outage_seconds_max <= REPEATING_OUTAGE_SECONDS_MAX,
        )
        yield random_fault(
            child_source.stream("fault"),
            number=FIRST_TRIGGERED_FAULT_NUMBER + number,
            at=child_source.choice("delay", TRIGGER_DELAYS_SECONDS),
            kind=child_source.choice("kind", kinds),
            outage_seconds_max=outage_seconds_max,
            condition=condition,
        )
