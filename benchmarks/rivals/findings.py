"""What the comparison has measured at one round trip."""

from dataclasses import dataclass, field
from statistics import median

from benchmarks.rivals.cases import OF_ETCD, RATE, Case

from multipaxos.instruments.bench.measurement import Measurement


@dataclass(frozen=True, slots=True)
class Cost:
    """What a write costs a cluster of some size: processor time of all servers, and messages."""

    cpu_seconds: float
    messages: float


@dataclass(slots=True)
class Findings:
    """
    The measurements with *round_trip_ms* between the servers; 0 is loopback.

    *measurements*: one for each repetition, by system and case. *gaps*: the seconds without an
    acknowledged write in each failover, by system. *memory*: bytes, by system. *costs*: by the
    number of servers. *notes*: a sentence on each thing that went wrong.
    """

    round_trip_ms: float = 0.0
    measurements: dict[tuple[str, str], list[Measurement]] = field(default_factory=dict)
    gaps: dict[str, list[float]] = field(default_factory=dict)
    memory: dict[str, int] = field(default_factory=dict)
    costs: dict[int, list[Cost]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    @property
    def distance(self) -> str:
        """The round trip in words."""
        return f"{self.round_trip_ms:g} ms" if self.round_trip_ms else "loopback"

    def add(self, system: str, case: Case, measurement: Measurement) -> None:
        """Keep one repetition, and note its errors."""
        self.measurements.setdefault((system, case.name), []).append(measurement)
        errors = [f"{count:,} times {error}." for error, count in measurement.errors.items()]
        self.notes += [f"{system}, {case.title}: {each}" for each in (*measurement.faults, *errors)]

    def figure(self, system: str, case: Case, name: str) -> float | None:
        """Return the median RATE, or percentile in seconds; None if nothing was answered."""
        figures = [
            one.requests_per_second if name == RATE else getattr(one.latency, name)
            for one in self.measurements.get((system, case.name), [])
        ]
        known = [figure for figure in figures if figure is not None]
        return median(known) or None if known else None

    def best_of_etcd(self, case: Case, name: str) -> float | None:
        """Return the figure *name* of the set-up of etcd that did best."""
        figures = filter(None, (self.figure(system, case, name) for system in OF_ETCD))
        return max(figures, default=None) if name == RATE else min(figures, default=None)
