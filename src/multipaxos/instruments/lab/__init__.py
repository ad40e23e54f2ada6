"""
The lab: a web UI for watching simulated clusters, stepping through runs, and changing them.

Python runs a scenario script and explains its trace; the web page draws it and sends commands.
Only the package web opens a socket.

Reading order: script, script_runner, final_checks, forking, trace_files, explain,
trace_corrections, run_json; catalogue, gallery, story, model_checking, exercises;
regression_export, html_bundle, notebook; service, json_api; live, web.
"""

from multipaxos.instruments.lab.notebook import Simulation, SimulationRun

__all__ = ["Simulation", "SimulationRun"]
