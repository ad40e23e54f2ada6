"""
Locates the example, a small multi-Paxos for teaching, and checks a user's modified copy of it.

To read the checker, begin with :mod:`.cluster` and :mod:`.refinement`.
"""

from pathlib import Path

FILES = (
    "README.md",
    "config.py",
    "replicated_value.py",
    "resolution_strategy.py",  # Drives a proposal until a value is chosen.
    "sync_strategy.py",  # Lets a lagging server catch up.
    "master_strategy.py",  # Elects a master with a lease.
    "server.py",
    "messenger.py",
    "client.py",
    "test_agreement.py",
)
"""The example's files, in reading order."""
PAXOS_FILE = "composable_paxos.py"
"""A copy also gets single-decree Paxos, under the name of the package that it then replaces."""
OPTIONAL_FILES = ("README.md", "test_agreement.py")
KEY_VALUE_STORE_FOLDER = "store"


def example_folder() -> Path:
    """Return the folder that holds :data:`FILES`: inside a wheel, or at the root of a checkout."""
    instruments = Path(__file__).resolve().parents[1]
    installed = instruments / "example-files"
    if installed.is_dir():
        return installed
    checkout = instruments.parents[2]
    return checkout / "example"
