"""Which operating systems can run a server. Everything else also works on Windows."""

from importlib.util import find_spec


def why_no_servers() -> str | None:
    """Return why this system cannot run a server; None if it can."""
    if find_spec("fcntl") is not None:
        return None
    return "a server needs Linux or macOS; on Windows, run it in WSL or in a container"
