#!/bin/bash
# Runs in a sandbox with Docker: builds /images/images.tar, and the operator's own installation, /images/venv.
set -euo pipefail
cd /images
containerfile=source/packaging/container/Containerfile

# Nothing can be pulled, so our base takes the name of the Containerfile's default.
base=$(sed -n 's/^ARG BASE=//p' $containerfile)
tar --append --file base.tar ./wheels
docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' base.tar "$base"
rm base.tar

# Like Kubernetes' own pause image, this one reaps orphans.
mkdir pause
cp /usr/bin/tini pause
printf 'FROM %s\nCOPY tini /\nENTRYPOINT ["/tini", "sleep", "infinity"]\n' "$base" >pause/Dockerfile
docker build --tag pause:1 pause

docker build --tag multipaxos:1 --file $containerfile source
docker build --tag registry.example.org/hall:1.0 --tag registry.example.org/hall:1.1 --build-arg "BASE=$base" \
    --file hall/Containerfile hall
docker save --output images.tar "$base" pause:1 multipaxos:1 registry.example.org/hall
docker build --tag registry.example.org/django:1.0 --tag registry.example.org/django:1.1 --file hall/Containerfile.django hall
docker save --output django.tar registry.example.org/django

python3 -m venv venv
venv/bin/pip install --quiet --no-index --find-links wheels multipaxos
