"""
One member of the cluster, without the sockets for its clients.

A member takes requests and returns their outcomes. It also reports which keys have changed, so that
clients that watch keys can be notified.

Reading order:

1. ``node`` connects the protocol to the disk, the peers and the clients.
2. ``requests``: a client's request, from its admission to its outcome. ``logins`` authenticates
   the clients, and ``slow_link_thread`` applies the links that take long.
3. ``change_log`` and ``copy_reporter`` tell watchers and local copies of changes.
4. ``health``: what the server measures and reports. ``operator_log`` and ``internal_errors`` log.
5. ``reloading``: the files that may change while the server runs.
6. ``removal_notifier`` and ``removal_record``: what follows a member's removal.
"""
