"""Look up the source of a method of the example Paxos server, to show it in the tutorial."""

import ast
import textwrap
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

from composable_paxos import paxos
from multipaxos.instruments.example import FILES, example_folder
from multipaxos.instruments.lab.story.chapter import StoryError


def method_excerpt(name: str) -> Mapping[str, object]:
    """
    Return the *file*, *line* and *source* of ``Class.method``.

    Raises StoryError, the error for a mistake in the tutorial, if there is no such method.
    """
    entry = _excerpts_by_method().get(name)
    if entry is None:
        raise StoryError(f"neither the example nor composable_paxos has a method {name}")
    return entry


@cache
def _excerpts_by_method() -> Mapping[str, Mapping[str, object]]:
    paths = {f"example/{name}": example_folder() / name for name in FILES if name.endswith(".py")}
    # The example delegates single-decree Paxos to this module.
    paths["composable_paxos/paxos.py"] = Path(paxos.__file__)
    return {
        name: {"file": file, "line": line, "source": source}
        for file, path in paths.items()
        for name, line, source in _parse_methods(path.read_text(encoding="utf-8"))
    }


def _parse_methods(text: str) -> Iterator[tuple[str, int, str]]:
    lines = text.splitlines()
    for class_node in ast.parse(text).body:
        if isinstance(class_node, ast.ClassDef):
            for method in class_node.body:
                if isinstance(method, ast.FunctionDef):
                    source = "\n".join(lines[method.lineno - 1 : method.end_lineno])
                    yield f"{class_node.name}.{method.name}", method.lineno, textwrap.dedent(source)
