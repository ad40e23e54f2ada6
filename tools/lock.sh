#!/bin/sh
# Update requirements/*.txt: the newest versions that pyproject.toml allows, for every Python and system.
# tools/lock.sh UV
set -eu

uv=$1
cd "$(dirname "$0")/.."

# Write requirements/$1.txt; the other arguments are uv's. Each machine has its own package index, so no address goes in.
lock() {
    file=requirements/$1.txt
    shift
    {
        echo '# The versions that were tested. "make lock" regenerates this file.'
        "$uv" pip compile "$@" --quiet --upgrade --system-certs --universal --python-version 3.11 \
            --generate-hashes --no-emit-index-url --no-header --no-annotate
    } >"$file.new"
    mv "$file.new" "$file"
}

trap 'rm -f requirements/*.new' EXIT
lock test pyproject.toml --extra test
# The same versions: `make demo` shows what `make test` tested.
lock runtime pyproject.toml --constraint requirements/test.txt
lock docs pyproject.toml --extra docs --constraint requirements/test.txt
lock build requirements/build.in --constraint requirements/test.txt
lock uv requirements/uv.in
