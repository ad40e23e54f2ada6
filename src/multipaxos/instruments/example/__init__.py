"""Where the example's files are, and how a copy is checked: begin with cluster and steps."""

from pathlib import Path

FILES = (
    "README.md",
    "config.py",
    "replicated_value.py",
    "resolution_strategy.py",
    "sync_strategy.py",
    "master_strategy.py",
    "server.py",
    "messenger.py",
    "client.py",
)
"""The example's files, in reading order."""
STORE = "store"
"""The folder within the example that makes it a key-value store."""


def example_folder() -> Path:
    """Return the folder that holds :data:`FILES`: inside a wheel, or at the root of a checkout."""
    here = Path(__file__).resolve().parents[1]
    installed = here / "example-files"
    return installed if installed.is_dir() else here.parents[2] / "example"
