"""
The requests that atomic functions send: a read, a commit, and a claim.

A slow or distant caller could lose every race for a busy key. So a call that keeps losing *claims*
the key for one attempt, and the commits of others fail meanwhile. Safety never depends on a claim.
It is stored beside its key, so the same rights apply, and it expires. It is a set, because watches
and ``get_prefix`` see only strings.
"""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from itertools import chain
from typing import Any, TypeAlias

from multipaxos.client.atomic.run import Snapshot, Texts
from multipaxos.client.calls import milliseconds
from multipaxos.client.coalescing import together
from multipaxos.client.errors import CommandError, RefusedError
from multipaxos.machines.pipelines import ALONE, expect, expect_value, pack_conditional
from multipaxos.machines.state_machine import Command, Failure

Send: TypeAlias = Callable[[Command], Awaitable[Any]]
"""Sends a request, and returns its result or raises the store's error."""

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
    return await send(pack_conditional((), reads))


def commit(seen: Texts, writes: Texts, claims: Collection[str]) -> Command:
    """Return a request that makes *writes* and ends our *claims*, if all is as it was *seen*."""
    conditions = [_unchanged(key, text) for key, text in seen.items() if text is not None]
    missing = [key for key, text in seen.items() if text is None]
    # Creating a key ignores its claim. That can cost the claim's holder only one more attempt.
    replaced = [claim_on(key) for key in writes if seen.get(key, "") is not None]
    conditions += _absent(missing + [name for name in replaced if name not in claims])
    pairs = [(key, text) for key, text in writes.items() if text is not None]
    deleted = [key for key, text in writes.items() if text is None]
    commands = ("DEL", *deleted, *sorted(claims)), ("MSET", *chain.from_iterable(pairs))
    return pack_conditional(conditions, [command for command in commands if command[1:]])


def claim(names: Collection[str], seconds: float) -> Command:
    """Return a request that takes the claims *names* for *seconds*, if all of them are free."""
    commands: list[Command] = []
    for name in names:
        commands += ("SADD", name, "1"), ("PEXPIRE", name, milliseconds(seconds))
    return pack_conditional(_absent(names), commands)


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
