"""
Lua scripts, as in Redis' EVAL. Their effects are replicated, never the scripts themselves.

The server that is asked runs a script in a worker process, on its own copy of the state. It then
proposes the script's writes, on condition that what the script read is unchanged. If the condition
fails, the script runs again. So Lua is no part of the state machine.

In the server, read ``scripts.py``, ``lane.py`` and ``turns.py``; ``process.py`` talks to the worker
in the terms of ``commands/script_messages.py``. In the worker, read ``__main__.py``, ``worker.py``
and ``machines/workspace.py``; ``sandbox.py`` and the Lua files are all that a script can see.
"""
