"""
``multipaxos setup`` and ``multipaxos install``.

A *set-up* is a folder with all files of a cluster. The operator edits the originals at its top.
``setup`` derives a folder for each host from them, and ``install`` brings those to the hosts. A
host restarts if certain files change, so the same originals must give the same bytes.

Read the files in this order:

1. :mod:`.setup`: the command that makes or changes a set-up.
2. :mod:`.folder`: which files are originals, and how a set-up is saved.
3. :mod:`.file_contents`: the contents of the files, many of them from ``templates``.
4. :mod:`.config` and :mod:`.proxies`: ``cluster.toml`` and ``proxies.toml``.
5. :mod:`.valkey` and :mod:`.kubernetes`: the files for keepers, and for pods.
6. :mod:`.install`: the command that updates one host after another.
7. :mod:`.checks` and :mod:`.data_loss_guard`: what it asks the servers before and after each step.
8. :mod:`.hosts`: how it reaches a host, where ``templates/install.sh`` does the work.
9. :mod:`.revisions`: how a host recognizes an outdated copy of the set-up.
"""
