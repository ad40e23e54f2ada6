"""Finds out which of the apps' modules a web server imports for their jobs, and which it misses."""

import re
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import FunctionType, ModuleType

from django.apps import apps

DECLARATION = re.compile(rb"^@(\w+\.)*schedule\(", re.MULTILINE)
UNSEARCHED_NAMES = ("asgi", "migrations", "test", "wsgi")
"""A module is not searched if its path begins with one of these."""


def modules_that_schedules_import() -> set[str]:
    """Return the apps' modules ``schedules``, and those from which they have taken a name."""
    names = {f"{app.name}.schedules" for app in apps.get_app_configs()}
    for name in names & sys.modules.keys():
        for value in [*vars(sys.modules[name]).values()]:
            # Asking anything else for its module could evaluate a lazy object.
            if type(value) is ModuleType:
                names.add(value.__name__)
            elif type(value) is FunctionType:
                names.add(value.__module__)
    return names


def unimported_modules_with_jobs() -> list[str]:
    """Return the modules whose source has our decorator, but which nothing has imported."""
    return [name for name in _modules_with_jobs() if name not in sys.modules]


@cache
def _modules_with_jobs() -> list[str]:
    """Search the top two levels of each app, without importing anything."""
    names = []
    for app in apps.get_app_configs():
        if app.name.startswith(("django.", "multipaxos.")):
            continue
        folder = Path(app.path)
        for path in sorted([*folder.glob("*.py"), *folder.glob("*/*.py")]):
            module = ".".join(path.relative_to(folder).with_suffix("").parts)
            if not module.startswith(UNSEARCHED_NAMES) and _declares_job(path):
                names.append(f"{app.name}.{module}".removesuffix(".__init__"))
    return names


def _declares_job(path: Path) -> bool:
    with suppress(OSError):
        source = path.read_bytes()
        return b"multipaxos" in source and DECLARATION.search(source) is not None
    return False
