"""
The small limits on work that versions 4 to 8 of the built-in machines have.

Those versions limit each command's work on collections, and give a transaction more work the longer
it is. Old links must be replayed with the limits of their version, so these figures never change.
Later versions have only the bound in :mod:`.cost`.
"""

from math import inf

from multipaxos.machines.chunking import count_characters
from multipaxos.machines.keyspace.cost import CostMeter
from multipaxos.machines.state_machine import Command, CommandFailedError, Failure

COMMAND_COST_MAX = 150_000_000
"""The most work that one command may spend on collections, apart from its allowances."""
CREDIT_PER_CHARACTER = 25
"""A command's allowance for each character of its own arguments."""
MANY_ARGUMENTS = 1000
"""In version 8, a light command with more words than this gets an allowance for each word."""
CREDIT_PER_ARGUMENT = 40_000
"""The allowance for each word of such a command."""
UNION_COST_CREDIT = 1_500_000_000
"""The allowance of a command that merges HyperLogLogs."""
CHARACTERS_PER_COST_STEP = 64 * 1024
"""A transaction may spend CHARGE_MAX for each this many characters of its length."""
TRANSACTION_COST_MAX = 15_000_000_000
"""The most work of a transaction, and the largest allowance for the words of a command."""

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
    """The most that a command may spend on collections, apart from its allowances."""
    command_cost = 0
    """What the running command has spent on collections, less the allowances that it has got."""
    command: Command = ()
    """The command that is running."""
    _cached_command_length: tuple[Command, int] = (), 0
    """The last command whose characters were counted, and their number."""

    def use_legacy_limits(self) -> None:
        """Limit each command, in place of the bound on a whole request."""
        self.command_cost_max, self.cost_max, self.memory_bytes_max = COMMAND_COST_MAX, inf, inf

    def add_command_cost(self, cost: int) -> None:
        """Spend *cost* on collections; raise FailedError if that is too much for one command."""
        self.command_cost += cost
        if self.command_cost > self.command_cost_max:
            if self._cached_command_length[0] is not self.command:
                self._cached_command_length = self.command, sum(map(len, self.command))
            if (
                self.command_cost
                > self.command_cost_max + CREDIT_PER_CHARACTER * self._cached_command_length[1]
            ):
                raise CommandFailedError(TOO_MANY_ELEMENTS)
        # This repeats spend() instead of calling it, for speed: each command gets here about a
        # dozen times.
        self.total_cost += cost
        if self.total_cost > self._next_check_cost:
            self._check_limits()

    def credit_arguments(self, command: Command) -> None:
        """Give the running *command* its allowance for having many words."""
        self.command_cost -= min(CREDIT_PER_ARGUMENT * len(command), TRANSACTION_COST_MAX)


def pipeline_cost_limit(pipeline: Command) -> int:
    """Return the most work that *pipeline* may spend."""
    return min(
        TRANSACTION_COST_MAX,
        COMMAND_COST_MAX * max(1, count_characters(pipeline) // CHARACTERS_PER_COST_STEP),
    )
