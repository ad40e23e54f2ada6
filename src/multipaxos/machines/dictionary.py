"""The dictionary: strings by key, in each version that a chain may be at."""

from typing import ClassVar

from immutables import Map
from typing_extensions import override

from multipaxos.machines import earlier as old
from multipaxos.machines.expiry import Entries
from multipaxos.machines.keyed import COMMANDS, KeyedMachine, forms_of
from multipaxos.machines.state_machine import FOURTH_VERSION, THIRD_VERSION


class Dictionary(KeyedMachine):
    """Stores strings by key, each with an optional expiry."""

    kind = "dictionary"
    version = FOURTH_VERSION
    is_built_in = True
    forms: ClassVar = forms_of(COMMANDS)

    @override
    def initial(self) -> Entries:
        """Return a dictionary without keys."""
        return Map()


class FirstDictionary(Dictionary):
    """The dictionary of the first release, without expiry."""

    version, earlier, is_built_in, keeps_time = 1, None, False, False
    commands, coding, forms = old.FIRST, old.VERBATIM, forms_of(old.FIRST)


class SecondDictionary(Dictionary):
    """The dictionary of the second release."""

    version, earlier = 2, FirstDictionary
    commands, coding, forms = old.SECOND, old.ESCAPED, forms_of(old.SECOND)


class ThirdDictionary(Dictionary):
    """The dictionary of the third release."""

    version, earlier = THIRD_VERSION, SecondDictionary
    commands, coding, forms = old.THIRD, old.ESCAPED, forms_of(old.THIRD)


Dictionary.earlier = ThirdDictionary
