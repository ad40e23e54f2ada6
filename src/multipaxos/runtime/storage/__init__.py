"""
Storage on disk: a server's Paxos votes, its data, and its history of decided links.

:class:`LogStorage` keeps them in one file. A save returns only once it would survive a power cut.
Before each save, the storage checks that its files are still in place. A state that an earlier
release has stored in SQLite or JSON is converted when it is first opened.

A state is refused, with advice on what to do, if it is damaged, is in use, or belongs to another
server. It is never mistaken for the empty state of a new server.

An old copy, such as a restored file, is also refused, because the lock file records the number of
saves. This check has two limits:

- The lock file is not synced, so its count may be too low after a power cut.
- Removing the lock file, or restoring it with the old state, defeats the check.

A server whose state may be old must start without that state: it then copies the state from a
majority before it votes.
"""

from multipaxos.configuration.state_directory import default_directory
from multipaxos.runtime.storage.log_storage import LogStorage

__all__ = ["LogStorage", "default_directory"]
