"""
Run the backend of the lab (the simulator's web UI) in the browser, so that it needs no server.

Pyodide is CPython for WebAssembly. The static site export imports the lab once and saves a memory
snapshot, so the browser imports nothing. Reading order: entry, pyodide, worker_build.
snapshot.mjs runs in Node, and worker.js in the browser.
"""
