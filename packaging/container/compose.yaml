# Three servers on one machine, to try them in containers. At the root of the checkout:
#   docker compose --file packaging/container/compose.yaml up --build --wait
# They have no login and no cluster key, so their ports are published on loopback only.

name: multipaxos

x-server: &server
  # Each service gets a tag of its own: builds that run side by side cannot share one.
  build:
    context: ../..
    dockerfile: packaging/container/Containerfile
  restart: unless-stopped
  # All that it writes is its state.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  a:
    <<: *server
    command: server A --config /etc/multipaxos/cluster.toml --state-dir /var/lib/multipaxos --listen 0.0.0.0 --elect-master --trusted-network
    healthcheck: &healthcheck
      test: [CMD, multipaxos, status, A, --config, /etc/multipaxos/cluster.toml]
      interval: 30s
      start_period: 60s
      start_interval: 2s
    volumes: ["./cluster.toml:/etc/multipaxos/cluster.toml:ro", "state-a:/var/lib/multipaxos"]
    ports: ["127.0.0.1:7001:7001"]
  b:
    <<: *server
    command: server B --config /etc/multipaxos/cluster.toml --state-dir /var/lib/multipaxos --listen 0.0.0.0 --elect-master --trusted-network
    healthcheck:
      <<: *healthcheck
      test: [CMD, multipaxos, status, B, --config, /etc/multipaxos/cluster.toml]
    volumes: ["./cluster.toml:/etc/multipaxos/cluster.toml:ro", "state-b:/var/lib/multipaxos"]
    ports: ["127.0.0.1:7002:7001"]
  c:
    <<: *server
    command: server C --config /etc/multipaxos/cluster.toml --state-dir /var/lib/multipaxos --listen 0.0.0.0 --elect-master --trusted-network
    healthcheck:
      <<: *healthcheck
      test: [CMD, multipaxos, status, C, --config, /etc/multipaxos/cluster.toml]
    volumes: ["./cluster.toml:/etc/multipaxos/cluster.toml:ro", "state-c:/var/lib/multipaxos"]
    ports: ["127.0.0.1:7003:7001"]

# Compose would take a name of one letter for a Windows drive.
volumes:
  state-a:
  state-b:
  state-c:
