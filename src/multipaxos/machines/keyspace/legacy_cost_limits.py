"""
The low cost limits of versions 4 to 8 of the state machines that implement the Redis commands.

These versions limit the cost of each command on collections, and raise a transaction's limit with
its length. Old links must be replayed with the limits of their version, so the figures never
change. Later versions have only the limit in :mod:`.cost`.
"""

from math import inf

from multipaxos.machines.chunking import count_characters
from multipaxos.machines.keyspace.cost import CostMeter
from multipaxos.machines.state_machine import Command, CommandFailedError, Failure

COMMAND_COST_MAX = 150_000_000
"""The cost limit for one command's operations on collections. The credits below add to it."""
CREDIT_PER_CHARACTER = 25
"""A command's credit for each character of its arguments."""
MANY_ARGUMENTS = 1000
"""
In version 8, a command with more arguments than this gets a credit for each argument, unless its
running time may grow with the size of the state.
"""
CREDIT_PER_ARGUMENT = 40_000
UNION_COST_CREDIT = 1_500_000_000
"""The credit of a command that merges HyperLogLogs."""
CHARACTERS_PER_COST_STEP = 64 * 1024
"""A transaction may cost COMMAND_COST_MAX for each block of this many characters."""
TRANSACTION_COST_MAX = 15_000_000_000
"""The maximum cost of a transaction, and the maximum credit for a command's arguments."""

TOO_MANY_ELEMENTS = (
    "REFUSED this command would read or change too many elements, while all other clients wait: "
    "take them in parts"
)
PIPELINE_TOO_COSTLY = Failure(
    "REFUSED these commands would copy too much, or visit too many keys, while all other clients "
    "wait: send fewer together"
)


class CommandCostMeter(CostMeter):
    """A meter that can also limit what each single command spends on collections."""

    command_cost_max: float = inf
    """The most that a command may spend on collections, apart from its credits."""
    command_cost = 0
    """What the running command has spent on collections, less the credits that it has got."""
    command: Command = ()
    """The command that is running."""
    _cached_command_length: tuple[Command, int] = (), 0
    """The last command whose characters were counted, and their number."""

    def use_legacy_limits(self) -> None:
        """Limit each command, in place of the bound on a whole request."""
        self.command_cost_max = COMMAND_COST_MAX
        self.cost_max = inf
        self.memory_bytes_max = inf

    def add_command_cost(self, cost: int) -> None:
        """Add the *cost* of an operation on a collection; CommandFailedError if over the limit."""
        self.command_cost += cost
        if self.command_cost > self.command_cost_max:
            if self._cached_command_length[0] is not self.command:
                self._cached_command_length = self.command, sum(map(len, self.command))
            _, characters = self._cached_command_length
            if self.command_cost > self.command_cost_max + CREDIT_PER_CHARACTER * characters:
                raise CommandFailedError(TOO_MANY_ELEMENTS)
        # add_cost() is inlined for speed: each command gets here about a dozen times.
        self.total_cost += cost
        if self.total_cost > self._next_check_cost:
            self._check_limits()

    def credit_arguments(self, command: Command) -> None:
        """Give the running *command* its credit for having many arguments."""
        self.command_cost -= min(CREDIT_PER_ARGUMENT * len(command), TRANSACTION_COST_MAX)


def pipeline_cost_limit(pipeline: Command) -> int:
    """Return the maximum cost of *pipeline*."""
    steps = max(1, count_characters(pipeline) // CHARACTERS_PER_COST_STEP)
    return min(TRANSACTION_COST_MAX, COMMAND_COST_MAX * steps)
