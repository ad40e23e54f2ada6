"""
``multipaxos valkey``: an unmodified Valkey whose replies wait until its writes are in the cluster.

The process that runs beside a Valkey is its *keeper*. One keeper is the *primary*. It poses as its
Valkey's replica, and appends the replication stream to a log in the cluster. The other keepers are
*standbys*. Each poses as its Valkey's primary, and feeds it that log. The time during which one
keeper is the primary is a *term*. The *head* is the record in the cluster that names the primary,
and lists the chunks of the snapshot (``parts``) and of the log (``pieces``). An *offset* is a
position in the replication stream.

Reading order:

1. Storage: ``stored_format`` defines the keys, ``stored_log`` reads them, and ``term`` writes them.
2. The roles: ``primary``, which begins with the safety argument, ``standby`` and ``snapshots``.
3. Problems in the cluster: ``quota_guard`` handles a lack of space, ``head_monitor`` detects a
   restore from a backup, and ``deletion_recovery`` and ``saved_files`` handle deleted keys.
4. Valkey: ``config_file``, ``settings`` and ``access`` configure it, ``child_process`` runs it,
   ``control`` sends it commands, and ``replication`` speaks its replication protocol.
5. Clients: ``client_port`` connects them to the primary, ``request_filter`` refuses a few commands,
   and ``deterministic_writes`` makes others safe to replay, if the client's ``login`` permits it.
6. The program: ``keeper`` switches between the roles, and ``process`` handles signals and logging.
7. Without a keeper: ``import_export`` imports, exports and repairs, with the help of ``replay``.

Nothing here is public, except the command and the stored format.
"""
