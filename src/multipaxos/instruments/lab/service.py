"""The API endpoints of the lab. They are independent of HTTP."""

from collections.abc import Callable, Mapping
from functools import cache
from typing import TYPE_CHECKING, Any, TypeAlias

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.lab.catalogue import build_catalogue
from multipaxos.instruments.lab.exercises import list_exercises
from multipaxos.instruments.lab.forking import fork
from multipaxos.instruments.lab.gallery import find_scenario, scenarios
from multipaxos.instruments.lab.html_bundle import page_template
from multipaxos.instruments.lab.model_checking import explore_bug
from multipaxos.instruments.lab.regression_export import (
    generate_scenario_file,
    generate_test_source,
)
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json
from multipaxos.instruments.lab.script_fitting import fit_script
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.story.chapter_json import apply_reader_moves, load_chapter_json

if TYPE_CHECKING:
    from multipaxos.instruments.lab.live import LiveCluster

RequestBody: TypeAlias = Mapping[str, Any]

QUOTED_NAME_LENGTH_MAX = 60


class BadRequestError(MultipaxosError, ValueError):
    """The page's request is invalid; the message says why."""


class UnknownEndpointError(MultipaxosError, LookupError):
    """No endpoint has that name."""


class LabService:
    """
    Dispatches the web page's API requests.

    Its methods may take seconds, and may be called from one thread at a time.
    """

    def __init__(
        self,
        *,
        initial_run: RunJson | None = None,
        live: "LiveCluster | None" = None,
        check_solution: Callable[[str, str], Mapping[str, Any]] | None = None,
    ) -> None:
        """
        Start with *initial_run*, or else with the first example scenario.

        *live* is a cluster of real servers for the page to show.

        *check_solution* enables the exercises: it checks the code that the page sends.
        """
        self._initial_run = initial_run
        has_content = initial_run is not None or live is not None
        self.first_page = "index.html" if has_content else "story.html"
        """The page to open: the tutorial ("story"), unless there is a run or a cluster to show."""
        features = {"live": live is not None, "practises": check_solution is not None}
        # Python in a browser cannot read the page's files again.
        cached_template = cache(page_template)
        self._endpoints: dict[str, Callable[[RequestBody], object]] = {
            "play": lambda body: script_run_to_json(run_script(_get_string(body, "script"))),
            # Like "play", for a script whose settings were changed.
            "play_on": _play_on,
            "fork": self._fork,
            # Runs the model checker on a deliberate bug.
            "explore": lambda body: explore_bug(_get_string(body, "bug")),
            "scenarios": lambda _: [scenario.to_json() for scenario in scenarios()],
            "scenario": lambda body: self._run_scenario(_get_string(body, "name")),
            # The options that the page's controls offer.
            "catalogue": lambda _: build_catalogue() | features,
            "opened": lambda _: self.initial_run(),
            "chapter": lambda body: load_chapter_json(_get_count(body, "number")),
            "touch": self._apply_story_moves,
            # The page inserts the run itself, which saves sending it and works for traces too.
            "export": lambda _: cached_template()._asdict(),
            "as_scenario": lambda body: {
                "text": generate_scenario_file(_get_string(body, "script"))
            },
            "test": lambda body: {"text": generate_test_source(_get_string(body, "script"))},
        }
        if live is not None:
            self._endpoints |= {
                "live": lambda body: live.events_since(_get_count(body, "since")),
                "live/fault": live.fault,
                # Turns a range of the live events into a run that can be stepped through.
                "live/freeze": lambda body: live.freeze(
                    _get_count(body, "since"), _get_count(body, "until")
                ),
            }

        if check_solution is not None:
            self._endpoints |= {
                "exercises": lambda _: list_exercises(),
                "check": lambda body: check_solution(
                    _get_string(body, "name"), _get_string(body, "source")
                ),
            }

    def call(self, name: str, body: RequestBody) -> object:
        """
        Call the endpoint *name* with *body*.

        Raises UnknownEndpointError, or ValueError for an invalid request.
        """
        endpoint = self._endpoints.get(name)
        if endpoint is None:
            raise UnknownEndpointError(
                f"The lab has nothing called {name[:QUOTED_NAME_LENGTH_MAX]!r}."
            )
        return endpoint(body)

    def _fork(self, body: RequestBody) -> RunJson:
        """Rerun a simulator script up to an event, and continue with other commands."""
        forked = fork(
            _get_string(body, "script"),
            event_count=_get_count(body, "at"),
            commands=_get_strings(body, "commands"),
            keep_duration=body.get("keep_time", False) is True,
            title=_get_string(body, "title") if "title" in body else "",
        )
        return script_run_to_json(forked.script_run) | {"forked_at": forked.shared_event_count}

    def _apply_story_moves(self, body: RequestBody) -> object:
        """Apply the reader's moves, such as ``crash B``, to a figure ("frame") of the tutorial."""
        slider_position = _get_count(body, "stop") if "stop" in body else None
        return apply_reader_moves(
            _get_string(body, "frame"), _get_strings(body, "moves"), slider_position=slider_position
        )

    def _run_scenario(self, name: str) -> RunJson:
        scenario = find_scenario(name)
        return script_run_to_json(run_script(scenario.script)) | {"scenario": scenario.to_json()}

    def initial_run(self) -> RunJson:
        """Return the run that is shown first."""
        if self._initial_run is None:
            self._initial_run = self._run_scenario(scenarios()[0].name)
        return self._initial_run


def _play_on(body: RequestBody) -> RunJson:
    fitted = fit_script(_get_string(body, "script"), original=_get_string(body, "original"))
    return script_run_to_json(run_script(fitted.script)) | {"remarks": fitted.remarks}


def _get_string(body: RequestBody, name: str) -> str:
    value = body.get(name)
    if not isinstance(value, str):
        raise BadRequestError(f"{name} must be a text")
    return value


def _get_strings(body: RequestBody, name: str) -> list[str]:
    value = body.get(name, [])
    if not (isinstance(value, list) and all(isinstance(item, str) for item in value)):
        raise BadRequestError(f"{name} must be a list of texts")
    return value


def _get_count(body: RequestBody, name: str) -> int:
    value = body.get(name)
    if isinstance(value, bool) or not isinstance(value, int) or value < 0:
        raise BadRequestError(f"{name} must be a whole number, 0 or more")
    return value
