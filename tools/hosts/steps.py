"""The steps of the play, in order. Faults and checks are ours; the work is the manual's."""

import shutil
import sys
import time
from collections.abc import Callable

from tools.hosts.machines import CHECKOUT, run, wait_for
from tools.hosts.operator import Operator, manual, tell

LAST_RELEASE = "120bf04d"

FIRST_DAY = "running.md#Three servers on three hosts"
SET_UP, DOWNLOAD = manual(FIRST_DAY)
(INSTALL,) = manual("running.md#Change a host")
(BACK_UP,) = manual("running.md#Back up")
(RESTORE,) = manual("running.md#Restore")
UPGRADE, FINISH, GO_BACK = manual("running.md#Upgrade")
(HAND_OVER,) = manual("running.md#Move the master")
REPLACE, GROW, RETIRE = manual("running.md#Change the members")
RECOVER, FORGET = manual("running.md#When a majority is gone for good")
(CHANGE_KEY,) = manual("security.md#Change the key")
ADD_PASSWORD, DROP_PASSWORD = manual("security.md#Change a password")
(RENEW,) = manual("security.md#Renew a certificate")
(ADD_USERS,) = manual("users.md#Add users")
(CHANGE_USERS,) = manual("users.md#Change users")

STEPS: dict[str, Callable[[Operator], None]] = {}


def step(play: Callable[[Operator], None]) -> Callable[[Operator], None]:
    """Make *play* the next step."""
    STEPS[play.__name__.replace("_", "-")] = play
    return play


@step
def set_up(you: Operator) -> None:
    """Set up three hosts that reach no package index."""
    you.boot("ABC")
    *prepare, install, status = SET_UP
    you.type(*prepare)
    you.type(install, code=1, says="needs a package index")
    you.type(*DOWNLOAD, install)
    you.await_serving("ABC")
    you.type(status, install, says="C: is up to date")
    _look_for_secrets(you)
    you.start_load()


@step
def reboot(you: Operator) -> None:
    """Reboot the master, and then cut its power."""
    host, ask = you.hosts["B"], "cat /proc/sys/kernel/random/boot_id"
    before = host.shell(ask).stdout
    you.type(*HAND_OVER, f"ssh {host.address} systemd-run --quiet --on-active=1 reboot")
    wait_for("the reboot", lambda: host.shell(ask).stdout not in ("", before))
    you.await_serving("ABC")
    you.type(*HAND_OVER)
    tell("B loses its power")
    host.switch_off()
    you.await_writes()
    you.boot("B")
    you.await_serving("ABC")


@step
def change_password(you: Operator) -> None:
    """Change the password that the load uses."""
    you.type("cp ~/main/clients/app.password ~/old.password", *ADD_PASSWORD)
    you.await_writes()
    you.type(*DROP_PASSWORD)
    _log_in(you, "app", "~/old.password", works=False)


@step
def add_user(you: Operator) -> None:
    """Add two users and remove one, who stays removed on a host that is installed anew."""
    you.type(*(f"cd ~/main; {line}" for line in ADD_USERS[1:]), *INSTALL)
    _log_in(you, "backup", "~/main/backup.password", works=True)
    you.type(*(f"cd ~/main; {line}" for line in CHANGE_USERS), *INSTALL)
    you.destroy("C")
    you.boot("C")
    you.type(*INSTALL)
    you.await_serving("ABC")
    _log_in(you, "billing", "~/main/billing.password", works=True)
    _log_in(you, "backup", "~/main/backup.password", works=False)


@step
def renew(you: Operator) -> None:
    """Renew the certificates."""
    you.type(*RENEW, says="C: updated server.crt server.key")
    for name in "ABC":
        ask = f"openssl s_client -connect {you.hosts[name].address}:7001 2>/dev/null"
        you.type(f"{ask} | openssl x509 | cmp - ~/main/{name}/server.crt")


@step
def misconfigure(you: Operator) -> None:
    """Install a configuration with which no server starts, and take it back."""
    you.type("""sed -i '1i audit_file = "audit.jsonl"' ~/main/cluster.toml""")
    you.type(*INSTALL, code=1, says="A: the server does not start")
    you.await_writes()
    you.type("sed -i 1d ~/main/cluster.toml", *INSTALL, says="B: is up to date")
    you.await_serving("ABC")


@step
def restore(you: Operator) -> None:
    """Back up, restore, and change the key. That gives up the writes after the backup."""
    since = time.time()
    you.type("rm -f monday.backup", *BACK_UP, "multipaxos set later yes", *RESTORE)
    you.excuse(since)
    you.await_serving("ABC")
    you.type("multipaxos execute EXISTS later | grep -w 0", *CHANGE_KEY, *CHANGE_KEY)


@step
def replace(you: Operator) -> None:
    """Replace a dead host. Until then, no other may restart."""
    you.destroy("B")
    you.boot("D")
    you.type(REPLACE[0])
    you.type(*INSTALL, code=1, says="without it and B, nothing could be decided")
    you.type(*REPLACE[1:])
    you.await_serving("ACD")
    you.type("grep -F 10.0.0.2 ~/main/{.,clients,A,C,D}/cluster.toml", code=1)


@step
def grow(you: Operator) -> None:
    """Grow to five, and then retire one."""
    you.boot("EF")
    you.type(*GROW)
    you.await_serving("ACDEF")
    you.type(*RETIRE)
    you.await_serving("ADEF")


@step
def recover(you: Operator) -> None:
    """Lose all but A, recover, and grow to three. That gives up what A had not yet seen."""
    since = time.time() - 1
    you.destroy("DEF")
    back_up, look, accept = RECOVER
    you.type("rm -f survivor.backup", back_up)
    you.type(look, code=3)
    you.type(accept)
    you.excuse(since)
    you.type(*(line.replace("B --remove C", "D --remove E --remove F") for line in FORGET))
    you.boot("EF")
    you.type(*CHANGE_KEY, *CHANGE_KEY, *GROW)
    you.await_serving("AEF")


@step
def last_release(you: Operator) -> None:
    """Begin again on bare hosts, with the last release and its own manual."""
    you.type("systemctl stop load || :", "rm -rf ~/main ~/old; mkdir ~/old")
    you.destroy("ABCDEF")
    you.boot("ABC")
    for name in "ABC":  # That release needs an index.
        root = you.hosts[name].root
        shutil.copytree(you.machine.folder / "wheels", root / "srv/wheels")
        shutil.copy(you.machine.root / "etc/pip.conf", root / "etc")
    run("tar", "-xC", you.home / "old", given=run("git", "-C", CHECKOUT, "archive", LAST_RELEASE))
    prepare, (*install, export, _) = manual(FIRST_DAY, you.home / "old")
    you.type(*(f"cd ~/old; {line}" for line in prepare), *install, export, "cp ~/old/dist/* dist")
    you.await_serving("ABC")
    you.start_load()


@step
def upgrade(you: Operator) -> None:
    """Upgrade under a hold."""
    you.type("make wheels", *UPGRADE, says="upgrade finish")
    _look_for_secrets(you)


@step
def go_back(you: Operator) -> None:
    """Go back to the last release, which must first be able to read the users."""
    users = "multipaxos users ~/main/users.toml"
    you.type(f"{users} add new --certificate new --database 1", *INSTALL, GO_BACK[0])
    you.type(*INSTALL, code=1, says="nothing was changed")
    you.type(f"{users} remove new")
    you.type(*GO_BACK, UPGRADE[-1], says="nothing to finish")


@step
def finish(you: Operator) -> None:
    """Upgrade for good."""
    you.type(*UPGRADE, *FINISH, says="done: the chain is at version")


def _log_in(you: Operator, user: str, file: str, *, works: bool) -> None:
    for name in "ABC":
        line = f"multipaxos members --via {name} --user {user} --password-file {file} >/dev/null"
        you.type(line, code=0 if works else 2, says="" if works else "password")


def _look_for_secrets(you: Operator) -> None:
    """Exit if a host has the administrator's password, or a second copy of the cluster key."""
    password = (you.home / "main/admin.password").read_text().strip()
    key = (you.home / "main/cluster.key").read_text().splitlines()[-1].split()[0]
    search = f"grep -rlsF -e {password} -e {key} /etc /home /opt /root /run /tmp /var"
    for name in "ABC":
        if (found := you.hosts[name].shell(search).stdout) != "/etc/multipaxos/cluster.key\n":
            sys.exit(f"The secrets on {name} are in: {found}")
