"""Three Redis servers, each with a Sentinel, set up to lose little and to fail over quickly."""

from tools.celery.servers import CLUSTER, Servers, ask
from typing_extensions import override

REDIS = """
bind {server.client.host}
port {server.client.port}
protected-mode no
appendonly yes
appendfsync always
appenddirname {server.uid}
dbfilename {server.uid}.rdb
save ""
min-replicas-to-write 1
min-replicas-max-lag 1
repl-diskless-sync-delay 0
repl-backlog-size 64mb
"""
SENTINEL = """
bind {server.peer.host}
port {server.peer.port}
protected-mode no
sentinel monitor {cluster} {master.host} {master.port} 2
sentinel down-after-milliseconds {cluster} 500
sentinel failover-timeout {cluster} 2000
"""
HAPROXY = """
defaults
    mode tcp
    timeout connect 500ms
    timeout client 1h
    timeout server 1h
    timeout check 400ms
    default-server check inter 100ms rise 1 fall 2 on-marked-down shutdown-sessions
frontend clients
    bind {address}
"""
ROUTE = "    use_backend {uid} if {{ nbsrv(votes-{uid}) ge 2 }}"
"""New connections go to the master that most Sentinels name ..."""
BACKENDS = r"""
backend {server.uid}
    option tcp-check
    tcp-check send "INFO replication\r\n"
    tcp-check expect rstring min_slaves_good_slaves:[1-9]
    server redis {server.client}
backend votes-{server.uid}
    option tcp-check
    tcp-check send "SENTINEL GET-MASTER-ADDR-BY-NAME {cluster}\r\n"
    tcp-check expect string {server.client.host}
"""
"""... and all are closed as soon as that server is silent, or has no replica."""


class RedisWithSentinel(Servers):
    """Each host's Sentinel listens at the peer address."""

    name = "Redis"

    @override
    def proxy_at(self, address: str) -> list[str]:
        lines = [
            HAPROXY.format(address=address),
            *(ROUTE.format(uid=uid) for uid in self.addresses),
        ]
        for server in self.addresses.values():
            lines.append(BACKENDS.format(server=server, cluster=CLUSTER))
            lines += [f"    server {one.uid} {one.peer}" for one in self.addresses.values()]
        (self.processes.directory / "haproxy.cfg").write_text("\n".join([*lines, ""]))
        return ["haproxy", "-n", "1000", "-f", "haproxy.cfg"]

    @override
    def sentinels(self) -> list[tuple[str, int]]:
        return [(server.peer.host, server.peer.port) for server in self.addresses.values()]

    @override
    def start(self, name: str) -> None:
        server, directory = self.addresses[name], self.processes.directory
        own, sentinel = directory / f"{name}.conf", directory / f"{name}-sentinel.conf"
        # A server that returns as a replica spares the Sentinels eight seconds of demoting it.
        master = self.addresses[self.wait_for_master() if own.exists() else min(self.addresses)]
        role = "" if master is server else f"replicaof {master.client.host} {master.client.port}"
        own.write_text(REDIS.format(server=server) + role)
        if not sentinel.exists():
            sentinel.write_text(
                SENTINEL.format(server=server, master=master.client, cluster=CLUSTER)
            )
        program = [*self.enter(name), "redis-server"]
        self.processes.start(name, [*program, str(own)])
        self.processes.start(sentinel.stem, [*program, str(sentinel), "--sentinel"])

    @override
    def kill(self, name: str) -> None:
        super().kill(name)
        self.processes.kill(f"{name}-sentinel")

    @override
    def is_whole(self) -> bool:
        master = self.master()
        replication = master and self.ask(master, "INFO", "replication")
        if not replication or replication.get("min_slaves_good_slaves") != len(self.addresses) - 1:
            return False
        return all(self._knows_all(*sentinel) for sentinel in self.sentinels())

    def _knows_all(self, host: str, port: int) -> bool:
        replicas = ask(host, port, "SENTINEL", "REPLICAS", CLUSTER) or []
        sentinels = ask(host, port, "SENTINEL", "SENTINELS", CLUSTER) or []
        flags = [dict(zip(one[::2], one[1::2], strict=True))["flags"] for one in replicas]
        others = len(self.addresses) - 1
        return flags == ["slave"] * others and len(sentinels) == others
