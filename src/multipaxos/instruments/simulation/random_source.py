"""Random values, each derived from a name, so that adding or removing one changes no other."""

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from random import Random
from typing import TypeVar

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RandomSource:
    """A source of random values. Each value depends only on *seed* and the name it is given."""

    seed: str

    def child(self, name: str) -> "RandomSource":
        """Return an independent source for the namespace *name*."""
        return RandomSource(f"{self.seed}/{name}")

    def fraction(self, name: str) -> float:
        """Return a uniform random number from [0, 1)."""
        digest = sha256(f"{self.seed}/{name}".encode()).digest()
        return int.from_bytes(digest[:6]) / 2**48

    def happens(self, name: str, probability: float) -> bool:
        """
        Return True with probability *probability*.

        The result is independent of what :meth:`choice` returns for the same *name*.
        """
        return self.fraction(f"{name}?") < probability

    def choice(self, name: str, options: Sequence[T]) -> T:
        """Return a random element of *options*."""
        return options[int(self.fraction(name) * len(options))]

    def stream(self, name: str) -> Random:
        """Return a ``Random`` for *name*, for callers that need many random values."""
        return Random(f"{self.seed}/{name}")
