"""
The page's static files, served by name from the package's folder only.

Their URLs contain a hash of their contents, so a browser can cache them until one changes.
"""

from hashlib import sha256
from importlib.resources import files
from importlib.resources.abc import Traversable

TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
}
LAB, STORY = "index.html", "story.html"
STATIC = "/static/"


def folder() -> Traversable:
    """Return the folder with the page's files."""
    return files("multipaxos.instruments.lab").joinpath("static")


def names() -> tuple[str, ...]:
    """Return the names of all files of the page."""
    return tuple(sorted(f.name for f in folder().iterdir() if _ending(f.name) in TYPES))


def read(name: str) -> tuple[bytes, str] | None:
    """Return the file *name* and its type; None if the page has no such file."""
    if name not in names():
        return None
    return folder().joinpath(name).read_bytes(), TYPES[_ending(name)]


def page(name: str) -> bytes:
    """Return the page *name*, which asks for its files at ``/static/VERSION/NAME``."""
    contents = {name: folder().joinpath(name).read_bytes() for name in names()}
    version = sha256(b"".join(contents.values())).hexdigest()
    return contents[name].replace(STATIC.encode(), f"{STATIC}{version}/".encode())


def _ending(name: str) -> str:
    return name.rpartition(".")[2]
