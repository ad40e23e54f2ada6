"""Makes the garbage collector run less often during simulations and model checking."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

OBJECTS_PER_COLLECTION = 1_000_000


@contextmanager
def collecting_seldom() -> Iterator[None]:
    """Collect garbage less often. Most objects of a run stay alive, so scanning them is wasted."""
    thresholds = gc.get_threshold()
    gc.set_threshold(OBJECTS_PER_COLLECTION, *thresholds[1:])
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
