"""The class of the tasks that ``@task`` makes for our backend."""

from dataclasses import dataclass, replace
from typing import Any, Self

from django.tasks import Task


@dataclass(frozen=True, slots=True, kw_only=True)
class UniqueTask(Task):
    """Django's task, which may also have a *unique* text, as in ``Queue.put``."""

    unique: str | None = None

    def using(self, *, unique: str | None = None, **options: Any) -> Self:
        """Return a copy with these options."""
        task: Self = Task.using(self, **options)  # A dataclass with slots cannot use super().
        return task if unique is None else replace(task, unique=unique)
