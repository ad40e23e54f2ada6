"""Extracts files and commands from the manual, so that tests run what a reader would copy."""

import re
from functools import cache
from pathlib import Path

from tools.containers.failure import ScenarioError

ROOT = Path(__file__).resolve().parents[2]
GUIDE = "docs/join.md"
DJANGO = "docs/django.md"
DEPLOY = "docs/deploy.md"
REDIS_REFERENCE = "docs/reference/redis.md"
OPERATIONS_GUIDE = "docs/operate.md"
PYTHON_FILE = r"(?ms)^```python file\n# (\S+)\n(.*?)^```$"


def blocks(page: str, heading: str, kind: str) -> list[str]:
    """Return the code blocks of one *kind* between *heading* and the next heading."""
    sections = (part.lstrip("# ").partition("\n") for part in _read(page).split("\n##"))
    section = next((text for title, _, text in sections if title == heading), "")
    if matches := re.findall(rf"(?ms)^```{kind}\n(.*?)^```$", section):
        return matches
    raise ScenarioError(f"{page} has no block of the kind {kind!r} under {heading!r}")


def commands(page: str, heading: str, kind: str = "shell") -> list[str]:
    """Return the commands in the console blocks under *heading*, without their prompts."""
    session = "".join(blocks(page, heading, f"console {kind}"))
    return [command.strip() for command in re.split(r"(?m)^\$ ", session)[1:]]


def python_files_in(page: str) -> dict[str, str]:
    """Return the Python files of *page*, by the names in their first lines."""
    return dict(re.findall(PYTHON_FILE, _read(page)))


def django_project_files(page: str = DJANGO, *, uses_celery: bool) -> dict[str, str]:
    """Return the files of the Django guide, with either Celery or Django's own tasks."""
    other_kind = r"django\.task" if uses_celery else "(?i)celery"
    files: dict[str, str] = {}
    for name, text in re.findall(PYTHON_FILE, _read(page)):
        if not re.search(other_kind, text):
            files[name] = files.get(name, "") + text
    return files


@cache
def _read(page: str) -> str:
    return (ROOT / page).read_text(encoding="utf-8")
