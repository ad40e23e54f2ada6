"""The item that a worker gets."""

from dataclasses import dataclass, field
from typing import Any, Self
from weakref import finalize

from typing_extensions import override

from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.queueing.records import Entry


class ReferenceTracker:
    """Marks *lease* as unreferenced once its item and all copies have been garbage collected."""

    def __init__(self, lease: HeldLease) -> None:
        # A finalizer may run in a thread that holds any lock, so it only sets a flag.
        self._finalizer = finalize(self, setattr, lease, "is_unreferenced", True)  # noqa: FBT003
        self._finalizer.atexit = False

    @override
    def __reduce__(self) -> tuple[type[None], tuple[()]]:
        """Keep the claim forever, because nobody can tell how long a pickled copy is in use."""
        self._finalizer.detach()
        return type(None), ()

    def __deepcopy__(self, _: object) -> Self:
        return self


@dataclass(frozen=True, slots=True)
class Item:
    """
    An item that this worker has taken: its unique *number*, its *text* and its :attr:`value`.

    *attempt* is 1 at first, and rises with each attempt that is used up, and with ``give_back``.

    The *token* is higher than any earlier worker's on this item. Anything that the work changes
    should refuse a token lower than one it has seen, because a paused worker does not know that
    another has taken over. *hold* is this worker's lease on the item. After ``take``, the lease
    expires once nothing refers to the item or to a copy of it.
    """

    number: int
    text: str
    token: int
    hold: HeldLease = field(repr=False)
    attempt: int = 1
    _value: Any = field(default=None, repr=False, compare=False)
    _misfit: str = field(default="", repr=False, compare=False)
    """Why the text does not fit the queue's type."""
    _is_for_job: bool = field(default=False, repr=False, compare=False)
    """Whether the worker of ``start`` has the item, and will finish it."""
    _use: ReferenceTracker | None = field(default=None, repr=False, compare=False)
    _entry: Entry | None = field(default=None, repr=False, compare=False)
    """An item that release 0.15.0 has pickled lacks this attribute."""

    @property
    def value(self) -> Any:
        """What was put: an object of the queue's type, or else the text. May raise ValueError."""
        if self._misfit:
            raise ValueError(self._misfit)
        return self._value
