"""A client's task, while its server waits for the outcome."""

from collections.abc import Callable
from dataclasses import dataclass, field

from multipaxos.chain.links import Chosen, Outcome, Unknown
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import TOO_LARGE
from multipaxos.runtime.redis.commands.script_tasks import Task


@dataclass(slots=True, eq=False)
class Job:
    """
    A *task* of *size* bytes, and the *sources* of its scripts.

    *on_outcome* is None once nobody waits. If the outcome is Chosen, *replies* has a reply to each
    step, or is None if a watched key has changed; its result is None, or a Failure in their place.
    *on_writes* gets the logged writes once they may have been applied, even if nobody waits.
    """

    task: Task
    size: int = 0
    sources: dict[str, bytes] = field(default_factory=dict)
    on_outcome: Callable[[Outcome], None] | None = None
    replies: list[bytes] | None = None
    on_writes: Callable[[list[Command], Outcome], None] = lambda *_: None

    @staticmethod
    def may_have_run(outcome: Outcome) -> bool:
        """Tell whether a job with this *outcome* may have been applied, but has lost its report."""
        is_lost = isinstance(outcome, Chosen) and outcome.result == TOO_LARGE
        return is_lost or isinstance(outcome, Unknown)

    def finish(self, outcome: Outcome) -> None:
        """Tell the *outcome*, if anybody waits for it."""
        on_outcome, self.on_outcome = self.on_outcome, None
        if on_outcome is not None:
            on_outcome(outcome)
