"""
Sends the puts that are made outside an atomic function.

A put is a transaction, which the client does not batch. So the callers of one store take turns, and
the caller whose turn it is also sends the puts of those behind it.
"""

from copy import copy
from dataclasses import dataclass

from multipaxos.client.errors import UnknownOutcomeError
from multipaxos.errors import MultipaxosError
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, expect_result
from multipaxos.objects.atomic.attempt import Addition, merge_additions
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter

_NO_ANSWER = UnknownOutcomeError("the item was sent, and no answer came in time")


@dataclass(eq=False, slots=True)
class _Put:
    addition: Addition
    error: MultipaxosError | None = _NO_ANSWER
    """What to raise once the put has been sent."""


class PutBatcher:
    """Sends additions that have the same type check."""

    def __init__(self, runner: RecipeRunner) -> None:
        self._runner = runner
        self._turns = ConcurrencyLimiter(1, runner.new_event)
        self._unsent: dict[_Put, bool] = {}
        """An ordered set. Whoever pops a put sends it, or withdraws it."""

    async def put(self, addition: Addition) -> None:
        """Send *addition* once. After an unknown outcome, a retry could add the item twice."""
        put = _Put(addition)
        self._unsent[put] = True
        with RecipeCall(self._runner, self._turns) as turn:
            try:
                await turn.acquire_permit()
            except BaseException as error:
                is_withdrawn = self._unsent.pop(put, False)
                if is_withdrawn or not isinstance(error, MultipaxosError):
                    raise
            else:
                if self._unsent.pop(put, False):
                    await self._send([put, *self._pop_followers(_characters(put))])
        if put.error is not None:
            raise copy(put.error)

    def _pop_followers(self, characters: int) -> list[_Put]:
        followers = []
        for put in [*self._unsent]:
            characters += _characters(put)
            if characters > PIPELINE_CHARACTERS_MAX:
                break
            if self._unsent.pop(put, False):
                followers.append(put)
        return followers

    async def _send(self, puts: list[_Put]) -> None:
        first = puts[0].addition
        commands = merge_additions(put.addition for put in puts)
        has_right_type = expect_result(first.type_check, ())
        error: MultipaxosError | None = None
        try:
            with RecipeCall(self._runner, self._runner.call_limiter) as call:
                reply = await call.transact({}, *commands, conditions=[has_right_type])
        except MultipaxosError as failure:
            error = failure
        else:
            self._turns.last_reply_at = self._runner.now()
            if reply.result is None:
                error = first.wrong_type_error()
        for put in puts:
            put.error = error


def _characters(put: _Put) -> int:
    return sum(map(len, put.addition.commands[0]))
