"""
The entry point under Pyodide: handles the API requests of the lab inside the browser.

The package's files are not available there. The site's build therefore calls :func:`warm_caches`
before it takes the snapshot of Python's memory that the browser loads.
"""

import signal
from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.bugs import BUGS
from multipaxos.instruments.lab.exercises import check_in_process
from multipaxos.instruments.lab.explain.bug_rules import bug_as_rule
from multipaxos.instruments.lab.explain.dispatch import RULES
from multipaxos.instruments.lab.json_api import handle_request
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.story.chapter_parser import chapters
from multipaxos.instruments.practice.catalogue import exercises
from multipaxos.instruments.practice.solution import Solution, watchdog


def _check_with_watchdog(name: str, source: str) -> Mapping[str, Any]:
    signal.signal(signal.SIGALRM, watchdog(f"{name}.py"))  # worker.js sends the signal.
    return check_in_process(name, source)


SERVICE = LabService(check_solution=_check_with_watchdog)


def answer(name: str, body: str) -> tuple[str, int]:
    """Call the endpoint *name*, and return the response's body and HTTP status."""
    reply = handle_request(SERVICE, name, body.encode())
    return reply.body.decode("ascii"), int(reply.status)


def warm_caches() -> None:
    """Cache what comes from files: code excerpts, scenarios, tutorial, exercises and the page."""
    # The UI explains each rule of Paxos, and each deliberate bug, with an excerpt of its code.
    for rule in (*RULES.values(), *map(bug_as_rule, BUGS.values())):
        rule.plain()  # Converting a rule to JSON loads its source code.
    # "opened" returns the simulation that the UI shows first.
    for endpoint in ("opened", "catalogue", "exercises", "export"):
        SERVICE.call(endpoint, {})
    chapters()  # Parses the tutorial.
    for name, exercise in exercises().items():
        # Loading an exercise's starter code imports the modules that its solutions need.
        Solution(f"{name}.py", exercise.skeleton, exercise.functions)
