"""Extracts code blocks from the guides to the example multi-Paxos server and key-value store."""

import re
from textwrap import dedent

from multipaxos.instruments.example import example_folder

GUIDE = (example_folder() / "README.md").read_text(encoding="utf-8")
STORE_GUIDE = (example_folder() / "store/README.md").read_text(encoding="utf-8")


def blocks(language: str, chapter: str = "", guide: str = GUIDE) -> list[str]:
    """Return the blocks of this *language* in a *chapter*, or in the whole guide."""
    text = guide
    if chapter:
        after_heading = guide.split(f"\n## {chapter}\n")[1]
        text = after_heading.split("\n## ", maxsplit=1)[0]
    return [dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


def solution(file_name: str) -> str:
    """Return the code that the guide gives for *file_name*."""
    (block,) = (block for block in blocks("python") if block.startswith(f"# {file_name}\n"))
    return block
