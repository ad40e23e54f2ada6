"""
The background processes that run a server and our Redis proxy beside an application.

An application starts them by this package's name. The name must stay, because a running
application may be older than the installed release.

Reading order: ``__main__`` begins both. ``server`` chooses the server's options,
``status_reporter`` writes its status file, and ``inviter`` tells the replica's stores when to use
it. ``proxy`` runs the proxy.
"""

LAUNCH_CONFIG_VARIABLE = "MULTIPAXOS_JOINED"
"""Holds the settings as JSON. Other users could read the secrets in a command line."""
