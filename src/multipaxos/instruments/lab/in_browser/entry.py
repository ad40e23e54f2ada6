"""
The entry point in the browser: it answers the page as the lab's server does.

The package's files are not available there, so the export reads them into the memory snapshot.
"""

import signal
from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.lab.exercises import check_told
from multipaxos.instruments.lab.explain.bug_rules import rule_of_bug
from multipaxos.instruments.lab.explain.why import RULES
from multipaxos.instruments.lab.json_api import answer_to
from multipaxos.instruments.lab.service import Service
from multipaxos.instruments.lab.story.reading import chapters
from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.solution import Solution, watchdog


def _check_watched(name: str, source: str) -> Mapping[str, Any]:
    signal.signal(signal.SIGALRM, watchdog(f"{name}.py"))  # worker.js sends the signal.
    return check_told(name, source)


SERVICE = Service(check=_check_watched)


def answer(name: str, body: str) -> tuple[str, int]:
    """Return the answer to the request *name*, and its HTTP status."""
    reply = answer_to(SERVICE, name, body.encode())
    return reply.body.decode("ascii"), int(reply.status)


def remember() -> None:
    """Cache what comes from files: the rules' code, the scenarios, the exercises, the page."""
    for rule in (*RULES.values(), *map(rule_of_bug, BUGS.values())):
        rule.plain()
    for name in ("opened", "catalogue", "exercises", "export"):
        SERVICE.call(name, {})
    chapters()
    for name, exercise in exercises().items():
        # Loading a skeleton imports the modules that its solutions need.
        Solution(f"{name}.py", exercise.skeleton, exercise.functions)
