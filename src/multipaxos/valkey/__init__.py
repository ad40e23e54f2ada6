"""
``multipaxos valkey``: an unmodified Valkey whose replies wait until its writes are in the cluster.

The process that runs beside a Valkey is its *keeper*. One keeper is the *primary*. It poses as its
Valkey's replica, and appends the replication stream to a log in the cluster. The other keepers are
*standbys*. Each poses as its Valkey's primary, and feeds it that log. The time during which one
keeper is the primary is a *term*.

Reading order:

1. What is stored: ``stored_format`` has the format, ``stored_log`` reads it, and ``term`` writes it.
2. The decisions: ``primary``, which begins with the safety argument, ``standby`` and ``snapshots``.
3. What others may do to the cluster: ``quota_guard`` for a full one, ``head_monitor`` for a restored one, and
   ``deletion_recovery`` and ``saved_files`` for deleted keys.
4. Valkey: ``config_file``, ``settings`` and ``access`` configure it, ``child_process`` runs it, ``control``
   calls it, and ``replication`` speaks its protocol.
5. Clients: ``client_port`` connects them to the primary, ``request_filter`` refuses a few commands, and
   ``deterministic_writes`` makes a few others safe to replay, if the client's ``login`` has the rights.
6. The program: ``keeper`` changes between the roles, and ``process`` has the signals and the log.
7. Without a keeper: ``import_export`` imports, exports and repairs, with the help of ``replay``.

Nothing here is public, except the command and the stored format.
"""
