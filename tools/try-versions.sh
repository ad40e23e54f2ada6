#!/bin/sh
# Run the tests with versions other than those in requirements/, in a separate environment.
# tools/try-versions.sh UV PYTHON newest|oldest [ARGUMENT OF PYTEST ...]
set -eu

uv=$1
python=$2
which=$3
shift 3
cd "$(dirname "$0")/.."
venv=build/$which

# Indirect dependencies have no lower bound here, so they get the newest version.
case $which in
    newest) resolution=highest ;;
    oldest) resolution=lowest-direct ;;
esac

"$uv" venv --quiet --clear --seed --system-certs --python "$("$python" -c 'import sys; print(sys.executable)')" "$venv"
"$uv" pip install --quiet --system-certs --python "$venv" --resolution "$resolution" --editable '.[test]'
# Celery, which only the tests need, asks for a newer click than we do.
"$uv" pip install --quiet --system-certs --python "$venv" --resolution "$resolution" --upgrade-package click --editable .
"$uv" pip list --quiet --python "$venv"
exec "$venv/bin/pytest" "$@"
