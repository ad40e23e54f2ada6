#!/bin/sh
# Make a separate environment for the tests, with another Python or other versions. It leaves .venv alone.
# tools/try-versions.sh PYTHON pinned|newest|oldest|oldest-django FOLDER
set -eu

cd "$(dirname "$0")/.."
uv=build/uv/bin/uv
# uv fetches a Python that is not on the PATH.
python=$("$1" -c 'import sys; print(sys.executable)' 2>/dev/null || echo "$1")
versions=$2
venv=$3

install() {
    "$uv" pip install --quiet --system-certs --python "$venv" "$@"
}

# Print what users install, each pinned to its lower bound.
lower_bounds() {
    "$venv/bin/python" -c '
import re, tomllib
with open("pyproject.toml", "rb") as file:
    project = tomllib.load(file)["project"]
for requirement in project["dependencies"] + project["optional-dependencies"]["django"]:
    print(re.sub("^([^;]*?)>=", r"\1==", requirement))'
}

"$uv" venv --quiet --clear --seed --system-certs --python "$python" "$venv"
case $versions in
    pinned)
        install --require-hashes --no-deps --requirement requirements/build.txt --requirement requirements/test.txt
        install --no-deps --no-build-isolation --editable .
        ;;
    newest)
        install --editable '.[test]'
        ;;
    oldest | oldest-django)
        # Indirect dependencies have no lower bound here, so they get the newest version.
        install --resolution lowest-direct --editable '.[test]'
        # That raises some of our bounds: the newest pyOpenSSL asks for a newer cryptography, and Celery for a newer click.
        lower_bounds >"$venv/lower-bounds.txt"
        install --requirement "$venv/lower-bounds.txt"
        ;;
esac
if test "$versions" = oldest-django; then
    # The versions that docs/reference/django.md promises. The tests of other parts need newer ones.
    install celery==5.5.0 redis==5.2.0 channels-redis==4.2.0 channels==4.2.2
fi
"$venv/bin/python" --version
"$uv" pip list --quiet --python "$venv"
