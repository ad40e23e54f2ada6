"""
The requests that atomic functions send: a read, a commit, and a claim.

A slow or distant caller could lose every race for a busy key. So a call that keeps losing *claims*
the key for one attempt, and the commits of others fail meanwhile. Safety never depends on a claim.
It is stored beside its key, so the same rights apply, and it expires. It is a set, because watches
and ``get_prefix`` see only strings. Any other key with such a name is a *false claim*, which is
ignored.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain, groupby
from typing import Any, TypeAlias

from multipaxos.client.atomic.run import Snapshot, Texts, Write
from multipaxos.client.calls import milliseconds
from multipaxos.client.coalescing import together
from multipaxos.client.errors import CommandError, RefusedError, UnknownOutcomeError
from multipaxos.machines.keyspace.entries import NO_END
from multipaxos.machines.pipelines import ALONE, expect, expect_value, pack_conditional, stepwise
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_LOST, TOO_LARGE

Send: TypeAlias = Callable[[Command], Awaitable[Any]]
"""
Sends a request, and returns its result or raises the store's error.

The result is TOO_LARGE if the request was applied, but its reply was lost and too long to be kept.
"""

CLAIM_SUFFIX = ":multipaxos-claim"
CLAIM_CHARACTERS_MAX = 1000
"""A claim's name has only this much of its key, so that it is never too long."""
COMPARED_CHARACTERS_MAX = 256
"""For a longer value, a commit sends a hash to compare with."""
SEPARATE_CONDITIONS_MAX = 8
"""For more missing keys than this, one condition that counts them is cheaper."""


async def read(send: Send, keys: Collection[str], prefixes: tuple[str, ...]) -> Snapshot:
    """Read *keys*, and all keys with *prefixes*, at one moment."""
    keys = [key for key in keys if not key.startswith(prefixes)]
    if len(keys) == 1 and not prefixes:
        with suppress(CommandError):  # The batch below gives an error that names the key.
            return Snapshot({keys[0]: await send(("GET", keys[0]))})
    reads: list[Command] = [("EXISTS", *keys), ("MGET", *keys)] if keys else []
    reads += [("GETPREFIX", prefix) for prefix in prefixes]
    results: Any = await _results_of(send, reads) if reads else ()
    for result in results:
        if isinstance(result, Failure):
            raise CommandError(result.text.removeprefix("ERR "))
    count, values = results[:2] if keys else (0, ())
    texts: Texts = dict(zip(keys, values, strict=True))
    if count + values.count(None) > len(keys):
        suspects = " or ".join([repr(key) for key in keys if texts[key] is None][-10:])
        raise CommandError(f"WRONGTYPE a key holds a collection instead of JSON: see {suspects}")
    for listing in results[len(reads) - len(prefixes) :]:
        texts.update(zip(listing[::2], listing[1::2], strict=True))
    return Snapshot(texts, prefixes)


async def _results_of(send: Send, reads: list[Command]) -> Any:
    with suppress(RefusedError, CommandError, UnicodeEncodeError):
        if ALONE not in (results := await send(together(reads))):
            return results
    # A batch is limited in length, and leaves out what is invalid or follows a long reply. A
    # transaction costs a write, but is answered in full or refused with the reason.
    results = await send(pack_conditional((), reads))
    if results == TOO_LARGE or TOO_LARGE in results:
        raise UnknownOutcomeError(RESULT_LOST)  # It was resent. The next attempt reads again.
    return results


def commit(
    seen: Texts, writes: Sequence[Write], claims: Collection[str], ignored: Collection[str] = ()
) -> Command:
    """
    Return a request that makes *writes* and ends our *claims*, if all is as it was *seen*.

    It also requires that nobody else claims a key that it replaces. *ignored* are false claims.
    """
    conditions = [_unchanged(key, text) for key, text in seen.items() if text is not None]
    missing = [key for key, text in seen.items() if text is None]
    keys = dict.fromkeys(write.key for write in writes)
    # Creating a key ignores its claim. That can cost the claim's holder only one more attempt.
    replaced = [claim_on(key) for key in keys if seen.get(key, "") is not None]
    foreign = [name for name in replaced if name not in claims and name not in ignored]
    conditions += _absent(missing + foreign)
    if len(keys) == len(writes):
        commands = [*_merged(writes)]
    else:
        # Several calls write one key, and watchers must see each of its values.
        commands = stepwise([*map(_command, writes)])
    return pack_conditional(conditions, commands + [("DEL", *sorted(claims))] * bool(claims))


def _command(write: Write) -> Command:
    if write.text is None:
        return "DEL", write.key
    expiry = () if write.milliseconds is None else ("PX", write.milliseconds)
    return "SET", write.key, write.text, *expiry


def _merged(writes: Sequence[Write]) -> Iterator[Command]:
    """Yield few commands that make *writes* in their order."""
    for (is_deleted, expiry), alike in groupby(writes, lambda w: (w.text is None, w.milliseconds)):
        commands = map(_command, alike)
        if expiry is None:
            words = chain.from_iterable(command[1:] for command in commands)
            yield "DEL" if is_deleted else "MSET", *words
        else:
            yield from commands


def claim(names: Collection[str], seconds: float) -> Command:
    """Return a request that takes the claims *names* for *seconds*, if all of them are free."""
    commands: list[Command] = []
    for name in names:
        commands += ("SADD", name, "1"), ("PEXPIRE", name, milliseconds(seconds))
    return pack_conditional(_absent(names), commands)


async def false_claims(send: Send, keys: Collection[str]) -> set[str]:
    """Return the names of those claims on *keys* that exist, but are not sets that expire."""
    names = [*map(claim_on, keys)]
    results = await _results_of(send, [(read, name) for name in names for read in ("TYPE", "PTTL")])
    states = zip(names, results[::2], results[1::2], strict=True)
    return {name for name, kind, left in states if kind not in ("none", "set") or left == NO_END}


def claim_on(key: str) -> str:
    """Return the name of the claim on *key*."""
    return key[:CLAIM_CHARACTERS_MAX] + CLAIM_SUFFIX


def _absent(keys: Collection[str]) -> list[Command]:
    if len(keys) > SEPARATE_CONDITIONS_MAX:
        return [expect(("EXISTS", *keys), 0)]
    return [expect_value(key, None) for key in keys]


def _unchanged(key: str, text: str) -> Command:
    # The servers keep unprintable text in another form, whose hash would differ from ours.
    if len(text) > COMPARED_CHARACTERS_MAX and text.isprintable():
        return expect(("GET", key), text)
    return expect_value(key, text)
