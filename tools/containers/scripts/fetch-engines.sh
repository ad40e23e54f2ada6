#!/bin/bash
# fetch-engines.sh FOLDER: fill an empty folder with the engines, from Debian's and conda-forge's packages.
#   node      the root file system of a sandbox, with Docker, containerd and etcd
#   tools     Kubernetes, CoreDNS and Compose
#   base.tar  the base of all images, with Python 3.11
# MIRROR names a Debian mirror, if debootstrap's default will not do.
set -euo pipefail
cd "$1"

bootstrap() {
    unshare --mount --pid --fork debootstrap --variant=minbase --include="$2" bookworm "$1" ${MIRROR:+"$MIRROR"}
}

bootstrap node docker.io,containerd,runc,etcd-server,iptables,iproute2,procps,curl,openssl,tini,python3-venv &
node=$!
bootstrap base python3,python3-venv &
base=$!
micromamba create --quiet --yes --prefix "$PWD/tools" --channel conda-forge \
    kubernetes-{server,node,client}=1.34.3 cni-plugins coredns docker-compose
wait $node
wait $base

# The images' pip takes everything from /wheels, so that our Containerfile runs unchanged without a network.
printf '[global]\nno-index = true\nfind-links = /wheels\n' >base/etc/pip.conf
chroot base /usr/bin/python3 -m venv /usr/local
tar --create --file base.tar --directory base \
    --exclude './var/cache/apt/*' --exclude './var/lib/apt/*' --exclude './usr/share/doc/*' --exclude './usr/share/locale/*' .
rm -rf --one-file-system base
