"""Turn a run into a scenario file: its script, followed by its golden trace."""

from multipaxos.instruments.lab.play import play
from multipaxos.instruments.simulation.scenario import SEPARATOR, script_in


def scenario_of(script: str) -> str:
    """Return a scenario file with *script* and its trace. Raises ScriptError."""
    played = play(script)
    return "\n".join([*script_in(script).splitlines(), SEPARATOR, *played.stage.lines, ""])
