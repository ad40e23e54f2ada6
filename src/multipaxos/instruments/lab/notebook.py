"""Run a simulation in a Jupyter notebook, and display it in the lab, the simulator's web UI."""

import html
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from numbers import Integral, Real
from pathlib import Path
from typing import Any

from multipaxos.instruments.lab.html_bundle import render_page
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.script_runner import ScriptRun, run_script
from multipaxos.trace import TraceEvent

HEIGHT_PIXELS = 720
DEFAULT_REQUESTS_PER_SECOND = 1.0
DEFAULT_CLIENTS = 2
NO_FAULTS = "none"
SERVER_NAMES = "ABCDEFGHI"


@dataclass(frozen=True, kw_only=True)
class Simulation:
    """
    A cluster in virtual time, for a notebook or a program.

    It has 1 to 9 *servers*, which elect a master if *master* is true. For *seconds*, it suffers
    *faults* (by rising severity: ``none``, ``calm``, ``rough`` or ``cruel``) while *clients* make
    *rate* requests per second in total. All randomness comes from *seed*. *extra* adds strategies
    (optional protocol features) by name, and *without* removes some. *bug* names a deliberate bug
    to inject, and *settings* override the servers' settings. The script *commands* run afterwards.

    Raises ScriptError for an argument of the wrong type.
    """

    servers: int = 3
    seed: int = 0
    master: bool = False
    faults: str = NO_FAULTS
    seconds: float = 5.0
    clients: int = DEFAULT_CLIENTS
    rate: float = DEFAULT_REQUESTS_PER_SECOND
    extra: Sequence[str] = ()
    without: Sequence[str] = ()
    bug: str | None = None
    settings: Mapping[str, float] | None = None
    commands: Sequence[str] = ()

    def __post_init__(self) -> None:
        """Check the types now, so that an error points to the caller."""
        for name, (is_valid, expected) in _TYPE_CHECKS.items():
            value = getattr(self, name)
            if not is_valid(value):
                raise ScriptError(f"{name} must be {expected}, not {value!r}")

    @property
    def script(self) -> str:
        """The simulation as a script of the lab: to be shared, kept, and changed."""
        if not 1 <= self.servers <= len(SERVER_NAMES):
            raise ScriptError(
                f"a simulation has 1 to {len(SERVER_NAMES)} servers, not {self.servers}"
            )
        duration = f"{_format_number(self.seconds)}s"
        lines = [f"# {self._title()}"]
        lines += [f"servers {' '.join(SERVER_NAMES[: self.servers])}", f"seed {self.seed}"]
        if self.master:
            lines.append("master")
        lines += [f"with {name}" for name in self.extra]
        lines += [f"without {name}" for name in self.without]
        if self.bug is not None:
            lines.append(f"bug {self.bug}")
        settings = self.settings or {}
        lines += [f"set {name} {_format_number(value)}" for name, value in settings.items()]
        lines.append(f"faults {self.faults} {duration}")
        clients_line = f"clients {self.clients} {_format_number(self.rate)} {duration}"
        if self.clients > 0:
            lines.append(clients_line)
        lines += [f"advance {duration}", *self.commands]
        return "\n".join([*lines, ""])

    def _title(self) -> str:
        parts = [f"{self.servers} servers", f"seed {self.seed}"]
        if self.master:
            parts.append("with a master")
        if self.faults != NO_FAULTS:
            parts.append(f"{self.faults} faults")
        parts += [f"with {name}" for name in self.extra]
        parts += [f"without {name}" for name in self.without]
        if self.bug is not None:
            parts.append(f"bug {self.bug}")
        return f"A simulation: {', '.join(parts)}"

    def run(self) -> "SimulationRun":
        """Run the simulation. Raises ScriptError if it is invalid or too long."""
        return SimulationRun(run_script(self.script))


class SimulationRun:
    """The result of a simulation. A notebook displays it as the lab's page."""

    def __init__(self, played: ScriptRun) -> None:
        self._script_run = played

    @property
    def script(self) -> str:
        """The script that reproduces this run."""
        return self._script_run.script

    @property
    def events(self) -> list[TraceEvent]:
        """The trace."""
        simulated_cluster = self._script_run.stage
        return simulated_cluster.events

    @cached_property
    def explained(self) -> RunJson:
        """The run as plain data, explained, as the page gets it."""
        return script_run_to_json(self._script_run)

    @property
    def decisions(self) -> list[Mapping[str, Any]]:
        """What was chosen, by whom, and at which event."""
        return list(self.explained["decisions"])

    @property
    def violations(self) -> list[Mapping[str, Any]]:
        """Which invariants broke, and how."""
        return list(self.explained["violations"])

    def save_html(self, path: str | Path) -> None:
        """Write the run to *path* as one HTML page. Raises OSError."""
        Path(path).write_text(render_page(self.explained), encoding="utf-8")

    def _repr_html_(self) -> str:
        """Return the page, in a frame that can neither reach the notebook nor the network."""
        page = html.escape(render_page(self.explained), quote=True)
        return (
            f'<iframe srcdoc="{page}" sandbox="allow-scripts allow-downloads" width="100%" '
            f'height="{HEIGHT_PIXELS}" style="border: 0"></iframe>'
        )


def _format_number(value: Any) -> str:
    """Format *value* so that it parses back exactly."""
    # The repr of a numpy number includes its type.
    exact = int(value) if isinstance(value, Integral) else float(value)
    return repr(exact).removesuffix(".0")


def _is_integer(value: object) -> bool:
    return isinstance(value, Integral) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return isinstance(value, Real) and not isinstance(value, bool)


def _is_string_list(values: object) -> bool:
    # A string is itself a sequence of strings.
    if isinstance(values, str) or not isinstance(values, Sequence):
        return False
    return all(isinstance(value, str) for value in values)


def _is_settings_mapping(values: object) -> bool:
    if not isinstance(values, Mapping):
        return values is None
    return all(isinstance(name, str) and _is_number(value) for name, value in values.items())


_TYPE_CHECKS: Mapping[str, tuple[Callable[[object], bool], str]] = {
    **dict.fromkeys(("servers", "seed", "clients"), (_is_integer, "a whole number")),
    **dict.fromkeys(("seconds", "rate"), (_is_number, "a number")),
    "master": (lambda value: isinstance(value, bool), "True or False"),
    "faults": (lambda value: isinstance(value, str), "a level by name"),
    "bug": (lambda value: isinstance(value, str | None), "a name"),
    # Two strategies: "thrifty" contacts only a quorum, "sync" catches up lagging peers.
    "extra": (_is_string_list, 'a list of names, as in ["thrifty"]'),
    "without": (_is_string_list, 'a list of names, as in ["sync"]'),
    "commands": (_is_string_list, 'a list of texts, as in ["crash B"]'),
    "settings": (_is_settings_mapping, 'a dict of numbers, as in {"lease_seconds": 2}'),
}
"""Each argument's check, and its description in error messages."""
