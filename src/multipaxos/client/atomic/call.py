"""One call of an atomic function, through all its runs."""

import pickle
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, ValuesView
from contextlib import suppress
from contextvars import Context, copy_context
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from io import IOBase
from types import CoroutineType
from typing import Any

from multipaxos.client.atomic.run import CURRENT, Run, Texts, Write
from multipaxos.client.codecs.memory import MEMORY
from multipaxos.client.codecs.objects import SCALARS, reachable
from multipaxos.client.errors import NotReachableError, RefusedError, UnknownOutcomeError

NOT_PLAIN = "an atomic function must be a plain def, without async, await or yield"

LOSSES_TO_CLAIM = 3
"""After this many lost races, a call claims the keys that it has seen others change."""
SECONDS_TO_CLAIM = 0.2
"""A slow call claims them sooner, once it has lost this much time."""
LOSSES_TO_CLAIM_ALL = 6
"""After this many lost races, it claims all keys that it reads."""
FAILURES_PER_CHECK = 5
"""While others change its keys, a call looks for false claims once in this many failures."""


def copier_of(arguments: list[Any]) -> Callable[[Run], list[Any]]:
    """Return a function that copies the data in *arguments*, so that a run may change it."""
    if SCALARS.issuperset(map(type, arguments)):
        return lambda _: arguments
    objects, foreign = reachable(arguments)
    shared = {id(part): part for part in foreign}
    if any(isinstance(part, Iterator) for part in shared.values()):
        raise TypeError("an atomic function runs several times: pass it a list, not an iterator")
    was_read = any(one in MEMORY.entries for one in objects)
    if not (shared or was_read):
        with suppress(Exception):  # A local class cannot be pickled, for example.
            pickled = pickle.dumps(arguments)  # Much quicker than deepcopy.
            return lambda _: pickle.loads(pickled)  # noqa: S301 - our own pickle
    return partial(_copy_of, arguments, shared)


def _copy_of(arguments: list[Any], shared: dict[int, object], run: Run) -> list[Any]:
    copies = dict(shared)
    try:
        arguments = deepcopy(arguments, copies)
    except Exception as error:
        said = f"an atomic function runs several times, but its arguments cannot be copied: {error}"
        raise TypeError(said) from error
    run.ledger.adopt(copies)
    return arguments


def _check_result(result: object) -> None:
    """Raise TypeError if a part of *result* would run after the call, outside its snapshot."""
    _, foreign = reachable(result)
    for part in foreign:
        if isinstance(part, ValuesView | ItemsView):
            _check_result([*part])
        if isinstance(part, CoroutineType):
            part.close()
            raise TypeError(NOT_PLAIN)
        if isinstance(part, Iterator | AsyncIterator) and not isinstance(part, IOBase):
            raise TypeError(
                f"an atomic function cannot return a lazy {type(part).__name__}, which would run "
                "after the call: return a list"
            )


@dataclass(slots=True, eq=False, kw_only=True)
class Call:
    """A function with its arguments, and what its runs have shown so far."""

    function: Callable[..., Any]
    arguments: Callable[[Run], list[Any]]
    """Returns the arguments for a run. The last ones are passed by their *keywords*."""
    keywords: tuple[str, ...]
    timeout_seconds: float
    deadline: float
    commit_by: float
    """No commit is sent after this time, since its outcome would probably be unknown."""
    context: Context = field(default_factory=copy_context)
    wake: Callable[[], None] = lambda: None
    """Wakes the caller, if another task works for it."""

    keys: Texts = field(default_factory=dict)
    """The keys that its last run has needed, with the values that it saw."""
    prefixes: set[str] = field(default_factory=set)
    writes: list[Write] = field(default_factory=list)
    """What its last run would write."""
    runs: int = 0
    losses: int = 0
    """How many of its runs were in vain because of other writers."""
    failed_claims: int = 0
    """How often another caller has had a claim that it wanted."""
    contested: set[str] = field(default_factory=set)
    """The keys that have changed between two of its runs."""
    attempt_seconds: float = 0.0
    """How long its last attempt has taken."""
    silence: str = "its keys could not be read in time"
    """Why its read has no answer; empty once it has one."""
    claim_refusal: str = ""
    """Why it could not claim its keys, if it has tried."""
    false_claims: set[str] = field(default_factory=set)
    """The names of claims under which somebody has stored something else."""
    is_committing: bool = False
    is_done: bool = False

    _seen: Texts = field(default_factory=dict)
    """Those of *keys* that the last snapshot really had."""
    _has_returned: bool = False
    _result: Any = None
    _last_run: Run | None = None
    _error: BaseException | None = None

    def run(self, run: Run) -> None:
        """Run the function once, and keep its result or its exception."""
        self.runs += 1
        self.writes, self._error, self._last_run = [], None, run
        try:
            self.context.copy().run(self._run, run)
        except BaseException as error:  # noqa: BLE001 - the caller gets it
            self._error = error
        run.is_over = True
        if isinstance(self._error, KeyboardInterrupt | SystemExit):
            self.finish()
        elif not run.is_complete:
            # Nobody gets the error, and its traceback would keep the whole run alive.
            self._error = self._last_run = None
        texts = run.snapshot.texts
        changed = {key for key, text in self._seen.items() if texts.get(key) != text}
        if changed and not run.is_complete and len(run.keys) <= len(self.keys):
            self.losses += 1  # A changed value has led it to another key.
        self.contested |= changed
        self._seen = {key: text for key, text in run.keys.items() if key in texts}
        self.keys = run.keys
        self.prefixes |= run.prefixes

    def _run(self, run: Run) -> None:
        CURRENT.set(run)
        arguments = self.arguments(run)
        count = len(arguments) - len(self.keywords)
        options = dict(zip(self.keywords, arguments[count:], strict=True))
        self._result = self.function(*arguments[:count], **options)
        _check_result(self._result)
        if run.is_complete:
            self.writes = run.writes(assumes_new=self._has_returned)
            self._has_returned = True

    @property
    def keys_to_claim(self) -> set[str]:
        """The keys that others should leave alone during its next attempt."""
        is_late = self.losses * self.attempt_seconds >= SECONDS_TO_CLAIM
        if not (self.contested and (is_late or self.losses >= LOSSES_TO_CLAIM)):
            return set()
        return self.contested if self.losses < LOSSES_TO_CLAIM_ALL else {*self.keys}

    @property
    def suspects_false_claim(self) -> bool:
        """Whether it is worth a request to check that the claims in its way are real."""
        if not self.contested:
            return self.losses >= LOSSES_TO_CLAIM
        return (self.losses + self.failed_claims) % FAILURES_PER_CHECK == 0

    def finish(self, error: BaseException | None = None) -> None:
        """End the call with *error*, or else with the outcome of its last run."""
        if not self.is_done:
            self.is_done = True
            self._error = self._error if error is None else error
            self.wake()

    def give_up(self) -> None:
        """End the call, unless it has ended, with an error that says how far it has got."""
        if self.is_committing:
            self.finish(UnknownOutcomeError("the commit was sent, and no answer came in time"))
        elif self.silence:
            self.finish(NotReachableError(f"nothing was written: {self.silence}"))
        elif not self.is_done:
            advice = (
                "others keep writing the keys that it uses"
                if self.losses
                else "keep it short, read many keys with get_many, and pass it any random key"
            )
            if self.claim_refusal:
                advice += f", and it could not make them wait: {self.claim_refusal}"
            said = f"the atomic function ran out of time after {self.runs} runs, and wrote nothing"
            self.finish(RefusedError(f"{said}: {advice}"))

    def result(self) -> Any:
        """Return the result of the call, which has ended, or raise its exception."""
        if (run := self._last_run) and run.is_over:
            run.conclude(is_committed=self._error is None)
        if self._error is not None:
            raise self._error
        return self._result
