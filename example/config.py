"""Who is in the cluster, where each server listens, and where it keeps its state."""

import os
from importlib.util import find_spec
from pathlib import Path

if missing := [name for name in ("composable_paxos", "msgspec", "twisted") if not find_spec(name)]:
    raise SystemExit(
        f"This Python lacks {', '.join(missing)}. In a checkout, activate its .venv, or run "
        "'python -m pip install .' in its root. The example's README.md has the details."
    )

try:
    FIRST_PORT = int(os.environ.get("PAXOS_PORT", "7401"))
except ValueError:
    raise SystemExit("PAXOS_PORT must be a port number, such as 7401.") from None

# Each server's name, with its host and UDP port. For five servers, write "ABCDE", and delete the
# state files.
PEERS = {uid: ("127.0.0.1", FIRST_PORT + index) for index, uid in enumerate("ABC")}

# Beside this file, so that a server finds its state from whichever folder it is started.
STATE_FILES = {uid: Path(__file__).with_name(f"{uid}.json") for uid in PEERS}
