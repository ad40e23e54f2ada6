"""
The generated API reference shows each method's real signature and docstring.

Recipes are the client's coordination classes, such as locks and queues.
"""

import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest
from tools.site import api

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def page() -> str:
    """Return the page for users of the service."""
    return api.pages(Path(__file__).parents[2])["docs/reference/api-service.md"]


def test_each_method_has_its_own_parameters_and_docstring(page: str) -> None:
    """The methods of asyncio recipes are wrapped in descriptors, which must not show."""
    modules = dict(re.findall(r"(?m)^### `(\w+)` \{#([\w.]+)\.\w+\}", page))
    entries = re.findall(
        r"(?s)\{#(\w+)\.(\w+)\}\n\n```python\n(?:async )?def(.*?)```\n\n(\w*)", page
    )
    methods = [entry for entry in entries if entry[0] in modules]

    assert ("AsyncQueue", "take") in [entry[:2] for entry in methods]
    for owner, name, signature, first_word in methods:
        method = getattr(getattr(import_module(modules[owner]), owner), name)
        parameters = [key for key in inspect.signature(method).parameters if key[0] != "_"]
        assert [key for key in parameters if key not in f"self {signature}"] == [], (owner, name)
        assert str(inspect.getdoc(method)).startswith(first_word), (owner, name)


def test_the_options_of_a_recipe_are_spelled_out(page: str) -> None:
    """The source declares the options only once, for all recipes."""
    queue = page.partition("class Queue(")[2].partition("```")[0]

    assert "session: Store | Session," in queue
    assert "lease_seconds: float | None = ..." in queue
    assert "<class" not in page
