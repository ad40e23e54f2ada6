"""How a strategy declares itself, in its own file."""

from dataclasses import KW_ONLY, dataclass

from multipaxos.errors import MultipaxosError


class StrategyError(MultipaxosError):
    """A strategy broke a rule of the base class; the message says which."""


@dataclass(frozen=True, slots=True)
class Strategy:
    """
    A strategy's *name*, and which servers have it.

    *needs* names the strategies that come with it. *is_usual*: on by default. *for_masters*: only
    in servers that elect a master. *is_removable*: false if other servers rely on it. *is_plain*:
    in the textbook, or needed for safety. *is_explored*: false if the explorer adds it only on
    request, as when it makes no difference in a network that loses nothing.

    A strategy of your own needs no name: it is called ``package.module:Class``. It goes on top of
    the stack, or right below the strategy that *inside* names.
    """

    name: str = ""
    _: KW_ONLY
    needs: tuple[str, ...] = ()
    is_usual: bool = True
    for_masters: bool = False
    is_removable: bool = True
    is_plain: bool = True
    is_explored: bool = True
    inside: str = ""
