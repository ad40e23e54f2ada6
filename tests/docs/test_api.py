"""The generated API reference shows each method's real signature and docstring."""

import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest
from tools.site import api

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def pages() -> dict[str, str]:
    return api.reference().pages


def test_no_page_has_so_many_code_blocks_that_it_loads_slowly(pages: dict[str, str]) -> None:
    assert [path for path, text in pages.items() if text.count("```py") > 80] == []


def test_each_method_has_its_own_parameters_and_docstring(pages: dict[str, str]) -> None:
    """The methods of asyncio recipes are wrapped in descriptors, which must not show."""
    entry = re.compile(r"(?s)\{#([A-Z]\w+)\.(\w+)\}\n\n```python\n(?:async )?def(.*?)```\n\n(\w*)")
    methods = [
        (owner, *details, Path(path).stem.removesuffix(f".{owner}"))
        for path, text in pages.items()
        for owner, *details in entry.findall(text)
    ]

    assert ("AsyncQueue", "take") in [method[:2] for method in methods]
    for owner, name, signature, first_word, module in methods:
        method = getattr(getattr(import_module(module), owner), name)
        parameters = [key for key in inspect.signature(method).parameters if key[0] != "_"]
        assert [key for key in parameters if key not in f"self {signature}"] == [], (owner, name)
        assert str(inspect.getdoc(method)).startswith(first_word), (owner, name)


def test_the_options_of_a_recipe_are_spelled_out(pages: dict[str, str]) -> None:
    """The source declares the options only once, for all recipes."""
    page = "".join(pages.values())
    queue = page.partition("class Queue(")[2].partition("```")[0]

    assert "store: Store | Session," in queue
    assert "lease_seconds: float | None = ..." in queue
    assert "<class" not in page
