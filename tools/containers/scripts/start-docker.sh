#!/bin/bash
# Runs in a sandbox: starts Docker, with Compose.
set -eu
setsid dockerd --storage-driver overlay2 --iptables=false --ip-masq=false </dev/null >/logs/dockerd.log 2>&1 &
mkdir -p /usr/local/lib/docker/cli-plugins
ln -s /tools/bin/docker-compose /usr/local/lib/docker/cli-plugins/
timeout 120 sh -c 'until docker info >/dev/null 2>&1; do sleep 1; done'
