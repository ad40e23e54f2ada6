"""
The lab: watch runs, step through them, and change them by hand.

Python plays a script and explains its trace; the page draws it and sends commands. Reading order:
script, play, calls, forking, trace_files, explain, corrections, run; catalogue, gallery, story,
exploring, exercises; export, recording, notebook; service, json_api; live, web. Only web opens a
socket, and only the page draws.
"""

from multipaxos.instruments.lab.notebook import Simulation, SimulationRun

__all__ = ["Simulation", "SimulationRun"]
