"""The definition of a benchmark's workload: its clients, data set and duration."""

from dataclasses import dataclass
from random import Random

from multipaxos.instruments.bench.credentials import NO_CREDENTIALS, BenchCredentials

Endpoint = tuple[str, int]

STATE_MACHINES = ("dictionary", "register")
"""What the servers may replicate: a key-value store, or a single value."""
KEY_PREFIX = "multipaxos-bench:"


class BenchError(Exception):
    """A server or a load generator has failed; the message has no final full stop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """
    A workload's variables: the number of *clients*, each with *pipeline* requests in flight.

    *reads* is the fraction of the requests that read; the others write.
    """

    clients: int = 1
    pipeline: int = 1
    reads: float = 0.0

    @property
    def title(self) -> str:
        """A one-line description."""
        clients = "1 client" if self.clients == 1 else f"{self.clients} clients"
        mix = {0.0: "writes", 1.0: "reads"}.get(self.reads, f"{self.reads:.0%} reads")
        if self.pipeline > 1:
            return f"{clients}, {mix}, {self.pipeline} at a time"
        return f"{clients}, {mix}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DataSet:
    """
    The data set: *keys* values of *value_bytes* each, in the state machine *state*.

    The values are text, unless they *are_random* bytes. With *counting*, each client instead
    increments a key of its own.
    """

    state: str = "dictionary"
    keys: int = 1000
    value_bytes: int = 64
    are_random: bool = False
    counting: bool = False

    def key(self, number: int) -> bytes:
        """Return key *number*; counting clients use a separate namespace."""
        namespace = "count:" if self.counting else ""
        return f"{KEY_PREFIX}{namespace}{number}".encode()

    def value(self, number: int) -> bytes:
        """Return the value for key *number*. It is fixed, so replies can be checked."""
        if self.state == "register":
            number = 0
        if self.are_random:
            return Random(number).randbytes(self.value_bytes)
        pattern = b"%d." % number
        return (pattern * self.value_bytes)[: self.value_bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadPlan:
    """
    One run of a load-generating process: its share of the *load*, and the target addresses.

    Clients are assigned to *addresses* round-robin, and move to the next when a connection breaks.
    The first *warm_up_seconds* are not measured. The run ends *seconds* later, or after
    *requests_max* requests if that is sooner. *seed* chooses the keys. After each reply, a client
    waits for a random think time whose mean is *rest_seconds*.
    """

    addresses: tuple[Endpoint, ...]
    load: Load
    content: DataSet
    warm_up_seconds: float
    seconds: float
    requests_max: int | None = None
    rest_seconds: float = 0.0
    seed: int = 1
    first_client: int = 0
    """The number of this process's first client. Clients are numbered across all processes."""
    access: BenchCredentials = NO_CREDENTIALS
