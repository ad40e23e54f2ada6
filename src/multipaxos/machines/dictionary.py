"""
The dictionary, a state machine that maps keys to values.

Each version is a class, whose attribute ``earlier`` is the previous version. Old versions are
needed to replay old entries of the replicated log.
"""

from typing_extensions import override

from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.maps import Map
from multipaxos.machines.version_gates import NEWEST_VERSION


class Dictionary(KeyedMachine):
    """Stores strings and Redis' collections by key, each with an optional expiry."""

    kind = "dictionary"
    version = NEWEST_VERSION
    is_built_in = True  # Not written by a user.

    @override
    def initial(self) -> Entries:
        """Return a dictionary without keys."""
        return Map()


class FirstDictionary(Dictionary):
    """The dictionary of the first release, without expiry."""

    version = 1
    earlier = None
    is_built_in = False
    keeps_time = False


class SecondDictionary(Dictionary):
    """The dictionary of the second release."""

    version = 2
    earlier = FirstDictionary


class ThirdDictionary(Dictionary):
    """The dictionary of the third release."""

    version = 3
    earlier = SecondDictionary


# Generate the classes of the versions between the third and the newest.
Dictionary.create_versions_after(ThirdDictionary)
