"""Finds, parses and rewrites the project's Markdown documents, for the documentation tests."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOCAL_LAB_URL = "http://127.0.0.1:7800"
"""The address of the lab, our browser tool for studying Paxos. test_lab.py checks links to it."""

_FENCE = re.compile(r"(?P<ticks>```+)(?P<info>.*)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """
    One fenced block of *document*, its *text* without the fences, starting at *line*.

    *kind* is the whole info string: the language, and a word that says how the block is checked.
    """

    document: str
    line: int
    kind: str
    text: str

    @property
    def location(self) -> str:
        """The document and line number, for messages and test ids."""
        return f"{self.document}:{self.line}"


def documents() -> list[str]:
    """Return the paths of all documents, relative to the root."""
    at_root = ("README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md")
    packages = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("packaging/*/README.md"))
    below_docs = sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md"))
    return [*at_root, "tools/README.md", *packages, *below_docs]


def read(document: str) -> str:
    return (ROOT / document).read_text(encoding="utf-8")


def blocks_in(document: str) -> list[Block]:
    """Return the fenced blocks of *document*, in their order."""
    return _parse_blocks(document, read(document))


def files_defined_before(block: Block) -> dict[str, str]:
    """Return the files that the document tells the reader to create before *block*, by name."""
    texts = [
        earlier.text
        for earlier in blocks_in(block.document)
        if earlier.kind == "python file" and earlier.line < block.line
    ]
    return {text.splitlines()[0].removeprefix("# "): text for text in texts}


def all_blocks() -> list[Block]:
    """Return the fenced blocks of all documents."""
    return [block for document in documents() for block in blocks_in(document)]


def prose_lines(document: str) -> list[tuple[int, str]]:
    """Return the numbered lines of *document* that are outside its code blocks and their fences."""
    lines = list(enumerate(read(document).splitlines(), start=1))
    for block in blocks_in(document):
        end = block.line + len(block.text.splitlines()) + 1
        lines = [(number, line) for number, line in lines if not block.line <= number <= end]
    return lines


def rewrite(block: Block, text: str) -> None:
    """Replace the contents of *block* with *text* in its document."""
    path = ROOT / block.document
    lines = path.read_text(encoding="utf-8").splitlines(keepends=True)
    first = block.line
    last = block.line + len(block.text.splitlines())
    assert "".join(lines[first:last]) == block.text, f"{block.location} has moved: run this again"
    path.write_text("".join([*lines[:first], text, *lines[last:]]), encoding="utf-8")


def _parse_blocks(document: str, text: str) -> list[Block]:
    blocks: list[Block] = []
    open_fence: tuple[int, str, str] | None = None
    body_lines: list[str] = []
    for number, line in enumerate(text.splitlines(), start=1):
        fence = _FENCE.fullmatch(line.strip())
        if open_fence is None and fence:
            open_fence = (number, fence["ticks"], fence["info"].strip())
            body_lines = []
        elif open_fence is not None and line.strip() == open_fence[1]:
            content = "\n".join(body_lines) + "\n"
            blocks.append(
                Block(document=document, line=open_fence[0], kind=open_fence[2], text=content)
            )
            open_fence = None
        else:
            body_lines.append(line)
    assert open_fence is None, f"{document}: a block is never closed: {open_fence}"
    return blocks
