#!/bin/sh
# Installs a server as a systemd service, and starts it. Run it as root. It overwrites nothing.
set -eu
umask 022
cd "$(dirname "$0")"

server=@UID@
files="@FILES@"
unit=multipaxos@.service
venv=/opt/multipaxos/.venv

fail() {
    echo "$1" >&2
    exit 2
}

refuse_other() {
    [ ! -e "$2/$1" ] || cmp -s "$1" "$2/$1" || fail "$2/$1 exists and differs, so nothing was installed."
}

[ "$(id -u)" = 0 ] || fail "Run this as root."
for file in $files; do refuse_other "$file" /etc/multipaxos; done
refuse_other $unit /etc/systemd/system

if [ ! -x $venv/bin/multipaxos ]; then
    set -- ./*.whl
    [ -e "$1" ] || fail "Install multipaxos in $venv first, or put its wheel next to this script."
    python3 -m venv $venv
    $venv/bin/pip install --quiet "$1"
fi

id multipaxos >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin multipaxos
install -d -m 750 -g multipaxos /etc/multipaxos
for file in $files; do install -m 640 -g multipaxos "$file" /etc/multipaxos; done
install -m 644 $unit /etc/systemd/system
systemctl enable --now --no-block multipaxos@$server
echo "Server $server is starting. Its log: journalctl --unit multipaxos@$server"
