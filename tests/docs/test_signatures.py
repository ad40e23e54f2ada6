"""Every Python call in the manual's prose matches a signature of the public API."""

import ast
import inspect
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module

import pytest
from tests.docs.documents import documents, prose_lines

MODULES = ("multipaxos", "multipaxos.client", "multipaxos.recipes", "multipaxos.testing")
EXTERNAL_NAMES = ("Redis", "SyncObj", "replace", "next", "map", "set", "sorted", "print")
"""Builtins and other libraries, where they are called without a dot."""


@cache
def signatures() -> dict[str, list[inspect.Signature]]:
    """Return the signatures of the public functions, classes and methods, by their names."""
    by_name = defaultdict(list)
    for module in map(import_module, MODULES):
        for name in module.__all__:
            member = getattr(module, name)
            with suppress(TypeError, ValueError):
                by_name[name].append(inspect.signature(member))
            for key, method in inspect.getmembers(member, inspect.isfunction):
                _, *parameters = inspect.signature(method).parameters.values() or [None]
                by_name[key].append(inspect.Signature(parameters))
                if name == "Store":  # The client class, whose instance the manual calls "store".
                    by_name[f"store.{key}"].append(by_name[key][-1])
    return dict(by_name)


def invalid_calls(text: str) -> Iterator[str]:
    """Yield the calls in the inline code of *text* that no function of that name accepts."""
    for code, owner, name in re.findall(r"`(((?:\w+\.)*)(\w+)\([^`]+\))`", text):
        if name not in signatures() or (name in EXTERNAL_NAMES and not owner):
            continue
        try:
            call = ast.parse(code, mode="eval").body
        except SyntaxError:
            yield code  # Only the generated reference has signatures with "*" or annotations.
            continue
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name | ast.Attribute):
            positional = [argument for argument in call.args if ast.unparse(argument) != "..."]
            keywords = {keyword.arg: None for keyword in call.keywords if keyword.arg}
            candidates = signatures().get(owner + name, signatures()[name])
            # This reads like a signature, and suggests that a keyword-only argument is positional.
            is_signature = not owner and "=None" in code
            fits = (_accepts(candidate, positional, keywords) for candidate in candidates)
            if is_signature or not any(fits):
                yield code


def _accepts(
    signature: inspect.Signature, positional: list[ast.expr], keywords: dict[str, None]
) -> bool:
    try:
        signature.bind_partial(*positional, **keywords)
    except TypeError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("document", documents())
def test_each_call_in_the_prose_fits_a_real_signature(document: str) -> None:
    text = " ".join(line for _, line in prose_lines(document))

    assert [*invalid_calls(text)] == []


@pytest.mark.parametrize(
    "code", ["lock.acquire(5)", 'store.get(key="k")', "take(timeout_seconds=None)", "connect(a, *)"]
)
def test_a_wrong_call_is_found(code: str) -> None:
    """Each of these calls raises TypeError, or suggests a call that does."""
    assert [*invalid_calls(f"`{code}` and `lock.acquire(timeout_seconds=5)`")] == [code]
