"""
Run the backend of the lab in the browser, so that it needs no server.

Pyodide is CPython for WebAssembly. When the lab is built as a static web site, it is imported once
and a memory snapshot is saved, so the browser imports nothing. Reading order: ``entry``,
``pyodide``, ``worker_build``. snapshot.mjs runs in Node.js, and worker.js in the browser.
"""
