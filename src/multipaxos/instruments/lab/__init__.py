"""
The lab: a web UI for watching simulated clusters, stepping through runs, and changing them.

Python runs a scenario script and explains its trace; the web page draws it and sends commands.
Only the package ``web`` opens a socket.

Reading order:

1. Running a script: script, script_runner, final_checks, forking (branching off a run).
2. Presenting its trace: trace_files, explain, trace_corrections, run_json.
3. Teaching material: catalogue, gallery, story (the tutorial), model_checking, exercises.
4. Exporting and embedding: regression_export, html_bundle, notebook.
5. Serving the page: service, json_api, live (real servers), web.
"""

from multipaxos.instruments.lab.notebook import Simulation, SimulationRun

__all__ = ["Simulation", "SimulationRun"]
