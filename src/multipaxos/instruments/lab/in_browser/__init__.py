"""
Python in the reader's browser, to play runs without a server.

Pyodide is CPython for WebAssembly. The export imports the lab once and saves a memory snapshot, so
the browser imports nothing. Reading order: entry, pyodide, building; snapshot.mjs runs in Node,
worker.js in the browser.
"""
