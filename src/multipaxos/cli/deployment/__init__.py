"""
``multipaxos setup`` and ``multipaxos install``.

A deployment folder ("set-up" in the manual and in messages) holds all files of a cluster. The
operator edits the source files at its top level. ``setup`` generates a subfolder for each host from
them, and ``install`` copies the subfolders to the hosts. A server restarts if certain files change,
so the same source files must always generate the same bytes. A host runs a server or one of the
"proxies": the Redis proxy, a keeper with its Valkey, or a forwarder, which only passes clients on
to the primary Valkey.

Read the files in this order:

1. :mod:`.setup`: the command that creates or changes a deployment folder.
2. :mod:`.folder`: which files are sources, and how the folder is saved.
3. :mod:`.file_contents`: the contents of the files, many of them from ``templates``.
4. :mod:`.config` and :mod:`.proxies`: ``cluster.toml`` and ``proxies.toml``.
5. :mod:`.valkey` and :mod:`.kubernetes`: the files for hosts that run a replicated Valkey server,
   and for pods.
6. :mod:`.install`: the command that updates one host after another.
7. :mod:`.checks` and :mod:`.data_loss_guard`: the checks before and after each step.
8. :mod:`.hosts`: how ``install`` reaches a host, where ``templates/install.sh`` does the work.
9. :mod:`.revisions`: how a host recognizes an outdated copy of the deployment folder.
"""
