"""A call that the manual's prose shows can be made as it is shown."""

import ast
import inspect
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module

import pytest
from tests.docs.documents import documents, prose_of

MODULES = ("multipaxos", "multipaxos.client", "multipaxos.recipes", "multipaxos.testing")
NOT_OURS = ("Redis", "SyncObj", "replace", "next", "map", "set", "sorted", "print")
"""Builtins and other libraries, where they are called without a dot."""


@cache
def signatures() -> dict[str, list[inspect.Signature]]:
    """Return the signatures of the public functions, classes and methods, by their names."""
    found = defaultdict(list)
    for module in map(import_module, MODULES):
        for name in module.__all__:
            thing = getattr(module, name)
            with suppress(TypeError, ValueError):
                found[name].append(inspect.signature(thing))
            for key, method in inspect.getmembers(thing, inspect.isfunction):
                _, *parameters = inspect.signature(method).parameters.values() or [None]
                found[key].append(inspect.Signature(parameters))
                if name == "Value":
                    found[f"store.{key}"].append(found[key][-1])
    return dict(found)


def mistakes_in(text: str) -> Iterator[str]:
    """Yield the calls in the inline code of *text* that no function of that name accepts."""
    for code, owner, name in re.findall(r"`(((?:\w+\.)*)(\w+)\([^`]+\))`", text):
        if name not in signatures() or (name in NOT_OURS and not owner):
            continue
        try:
            call = ast.parse(code, mode="eval").body
        except SyntaxError:
            yield code  # Only the generated reference has signatures with "*" or annotations.
            continue
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name | ast.Attribute):
            plain = [each for each in call.args if ast.unparse(each) != "..."]
            keywords = {each.arg: None for each in call.keywords if each.arg}
            known = signatures().get(owner + name, signatures()[name])
            # In a signature, such an argument would seem to be allowed by position.
            is_signature = not owner and "=None" in code
            if is_signature or not any(_accepts(each, plain, keywords) for each in known):
                yield code


def _accepts(signature: inspect.Signature, plain: list[ast.expr], named: dict[str, None]) -> bool:
    try:
        signature.bind_partial(*plain, **named)
    except TypeError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("document", documents())
def test_each_call_in_the_prose_fits_a_real_signature(document: str) -> None:
    """Signatures themselves stand only in the generated reference."""
    text = " ".join(line for _, line in prose_of(document))

    assert [*mistakes_in(text)] == []


@pytest.mark.parametrize(
    "code", ["lock.acquire(5)", 'store.get(key="k")', "take(timeout_seconds=None)", "connect(a, *)"]
)
def test_a_wrong_call_is_found(code: str) -> None:
    """Each of these raises TypeError, or invites a call that does."""
    assert [*mistakes_in(f"`{code}` and `lock.acquire(timeout_seconds=5)`")] == [code]
