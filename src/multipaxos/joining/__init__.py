"""
``join``: the replicas of an application form a cluster by themselves.

A *replica* is one instance of the application, such as a container, with any number of processes.
Each replica on the peer list runs one ordinary server in the background, and all its processes are
clients. This package only configures and starts that server, so it adds nothing to the protocol.

Three packages have the code:

- ``application`` runs in the application's processes. Begin there.
- ``background`` is the server's and the proxy's own process.
- ``redis_cache`` keeps a database of ``redis_url`` within its size.

They and the command line share the modules beside this file. Reading order:

1. ``settings`` and ``tuning`` check the arguments of ``join``, and ``python_environment`` the
   interpreter. ``peer_list`` parses the list of voters, ``identity`` finds this replica on it, and
   ``ports`` finds free ports.
2. ``directory``: the files and locks through which all processes cooperate. ``generated_files``
   writes the configuration and the keys there, and ``tls`` opens connections with them.
3. ``invitation``: the word in shared memory with which the server asks to be used.
4. ``eviction_policy``: what the Redis cache shares with Django's cache.
5. ``readiness``: the check behind ``multipaxos ready``, a startup probe for rolling deployments.
"""
