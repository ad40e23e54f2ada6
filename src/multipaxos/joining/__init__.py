"""
``join``: the replicas of a program form a cluster by themselves.

A *replica* is one copy of the program, such as a container, with any number of processes. Each
listed replica runs one ordinary server in the background, and all its processes are clients. This
package only writes a configuration and starts that server, so it adds no rule to the protocol.

Reading order:

1. ``api``: ``join`` and ``join_async``. ``settings`` and ``tuning`` check their arguments.
2. ``peer_list``: the names on the list, and ``identity``: which of them is this replica.
3. ``supervisor``: the thread in each of the program's processes that keeps the server running.
4. ``launch`` starts the server's process, ``background``, with the Python that ``python_environment`` finds.
   There, ``server`` chooses the server's options, and ``status_reporter`` reports on it.
5. ``directory``: the files and locks through which all these processes cooperate. ``generated_files`` makes
   the configuration and the keys, ``tls`` connects, and ``log_forwarding`` passes the server's log on to
   ``fork_safe_log``.
6. ``readiness``: the check behind ``multipaxos ready``.
7. For ``redis_url``, ``proxy_supervisor`` keeps a second background process, ``proxy``, running.
   ``eviction`` keeps a cache within its size.
8. ``isolated_cluster``: the private cluster of a test run.
"""
