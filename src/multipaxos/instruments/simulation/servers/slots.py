"""
Speeds up long simulations by about 5 %, by adding ``__slots__`` to the replicas.

Python caches method lookups well only for objects with up to 30 attributes in their ``__dict__``,
and a replica has more. The strategies cannot declare slots themselves, because the project's model
checker copies replicas through ``vars()``.
"""

from functools import cache, lru_cache

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.composition import compose, strategy_names, throwaway_server


@lru_cache
def with_slots(replica_class: type) -> type[BaseReplicatedValue]:
    """Return a subclass of *replica_class* with slots for the standard mixins' attributes."""
    names = [name for name in _standard_attributes() if not hasattr(replica_class, name)]
    return type(replica_class.__name__, (replica_class,), {"__slots__": names})


@cache
def _standard_attributes() -> tuple[str, ...]:
    standard_mixins = strategy_names(master=True)  # Including those that elect a master.
    replica_class = compose(standard_mixins)
    server_ids = ("A",)
    sample_replica = throwaway_server(replica_class, server_ids)
    return tuple(vars(sample_replica))
