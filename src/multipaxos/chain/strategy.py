"""The declaration of a strategy: a mixin that adds one protocol feature to the replica class."""

from dataclasses import KW_ONLY, dataclass

from multipaxos.errors import MultipaxosError


class StrategyError(MultipaxosError):
    """A strategy broke a rule of the base class; the message says which."""


@dataclass(frozen=True, slots=True)
class Strategy:
    """
    A strategy's *name*, and which servers have it.

    A strategy of your own needs no name: it is called ``package.module:Class``.
    """

    name: str = ""
    _: KW_ONLY
    needs: tuple[str, ...] = ()
    """The strategies that it depends on, which are enabled with it."""
    is_usual: bool = True
    """Whether it is enabled by default."""
    for_masters: bool = False
    """Whether it is only for servers that elect a master."""
    is_removable: bool = True
    """False if other servers rely on it."""
    is_plain: bool = True
    """Whether it is part of textbook multi-Paxos, or needed for safety."""
    is_explored: bool = True
    """False if the model checker adds it only on request, because it multiplies the states."""
    inside: str = ""
    """The strategy that yours directly follows in method resolution order; empty to go first."""
