"""``multipaxos install``: bring the hosts of a set-up up to date with its folder."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import click

from multipaxos.chain.succession import origin_of
from multipaxos.cli.alarms import names, why_not_founded
from multipaxos.cli.connections import login_options
from multipaxos.cli.deployment import checks, origin
from multipaxos.cli.deployment.folder import SetUp
from multipaxos.cli.deployment.hosts import (
    EXIT_NEEDS_RESTART,
    EXIT_OF_SSH,
    EXIT_OLD_FOLDER,
    OLD_FOLDER,
    UNCHANGED,
    Hosts,
    apply_to_pods,
)
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import FilePath, option, refuse_options, seconds_option, server_of
from multipaxos.cli.statuses import Found, answered, successor_in
from multipaxos.cli.whole_file import taking_turns
from multipaxos.configuration.advice import quoted

UNWELL = -1
"""Stands among the exit codes for a server that was installed, but does not serve."""
RELOAD_SECONDS = 2.0
"""A server loads changed users and keys within this time."""
STEADY_SECONDS = 6.0
"""A server that has started must serve for this long: more than it takes to be cut off."""


@click.command()
@click.argument("folder", metavar="DIR", type=FilePath(what="directory", file_okay=False))
@click.argument("uids", metavar="[SERVER]...", nargs=-1)
@option("--ssh-user", metavar="NAME", default="root", help="Anybody but root uses sudo.")
@seconds_option(
    "--wait", "wait_seconds", default=30.0, help="Wait this long for a server to serve."
)
@click.option(
    "--force",
    is_flag=True,
    help="Restart a server or keeper that the others need, replace a host's CA, keys or cluster, "
    "begin again without data, and install from an older copy of DIR.",
)
@login_options
def install(
    folder: Path, uids: tuple[str, ...], ssh_user: str, wait_seconds: float, force: bool
) -> None:
    """
    Bring each SERVER's or proxy's host up to date with the set-up DIR, over ssh. Default: all.

    It refuses a DIR that is older than the hosts' files, and a release that cannot read the state.
    If all hosts have lost the cluster's data, it installs only named servers, and starts none.
    Users, keys and certificates come first. Servers whose program or configuration changes then
    restart, one at a time. Proxies come last. A set-up for Kubernetes goes to kubectl instead.

    Exit code 0: all are up to date, serve, and have stayed up; a new server may wait to be added,
    or for a backup.
    Exit code 1: some are not; fix the cause, and repeat it.
    """
    if folder.is_dir():
        click.get_current_context().with_resource(taking_turns(folder))
    set_up = SetUp.open(folder)
    proxies = [name for name in dict.fromkeys(uids or set_up.proxies) if name in set_up.proxies]
    servers = [uid for uid in dict.fromkeys(uids) if uid not in proxies]
    for uid in servers:
        server_of(set_up.config, uid)
    set_up.save()
    if problem := set_up.certificate_problem(servers):
        raise BadInputError(problem)
    if set_up.is_for_kubernetes:
        why = "For Kubernetes, name only the folder."
        refuse_options(("uids", "ssh_user", "wait_seconds"), why)
        apply_to_pods(set_up, force=force)
        return
    hosts = Hosts(set_up, ssh_user, ("--force",) * force)
    found = hosts.statuses()
    if not force:
        checks.refuse_unknown_keys(set_up, found)
    if checks.check_release(set_up.wheel, found):
        hosts = replace(hosts, options=(*hosts.options, "--may-go-back"))
    servers = servers if uids else _all_members(set_up, found)
    work = Installation(hosts, wait_seconds, force)
    if not force:
        work.refuse_old_folder([*checks.listed_members(set_up, found), *servers, *proxies])
    work.update_all(servers, proxies, found, are_named=bool(uids))
    if left := [name for name in (*servers, *proxies) if work.codes[name]]:
        raise FailedError(f"Not up to date: {names(left)}. Fix the cause above, and repeat this.")


@dataclass
class Installation:
    """One run of the command on *hosts*."""

    hosts: Hosts
    wait_seconds: float
    force: bool
    codes: dict[str, int] = field(default_factory=dict)
    """The newest exit code of each host's script; 0 means that all is well."""

    def refuse_old_folder(self, everybody: Sequence[str]) -> None:
        """Ask *everybody* first: a host that has missed the last change would take the folder."""
        codes = {name: self.hosts.update(name, "--check") for name in dict.fromkeys(everybody)}
        if newer := [name for name, code in codes.items() if code == EXIT_OLD_FOLDER]:
            said = OLD_FOLDER.format(folder=self.hosts.set_up.folder, who=names(newer))
            raise FailedError(UNCHANGED + said)
        self.codes = {name: code for name, code in codes.items() if code == EXIT_OF_SSH}

    def update_all(
        self, servers: Sequence[str], proxies: Sequence[str], before: Found, *, are_named: bool
    ) -> None:
        """Update *servers*, then *proxies*. Only force may begin again with an empty cluster."""
        set_up, guards_data = self.hosts.set_up, not (are_named or self.force)
        if guards_data:
            origin.refuse_empty_cluster(set_up, before)
        if servers and not self.force and (why := origin.why_not_to_start(self.hosts, before)):
            if proxies or not are_named:
                raise FailedError(UNCHANGED + why)
            for uid in servers:  # A restore needs the program on their hosts.
                self._update(uid, "--no-start")
            click.echo(f"No server was started: {why}", err=True)
            return
        origin.note_cluster(set_up, before, may_begin_again=False)
        set_up.save()
        self.update_servers(servers, before)
        after = self.hosts.statuses()
        if guards_data:
            origin.refuse_empty_cluster(set_up, after)
        if advice := why_not_founded(after):
            click.echo(advice, err=True)
        origin.note_cluster(set_up, after, may_begin_again=self.force)
        self.update_proxies(proxies, after)

    def update_servers(self, uids: Sequence[str], before: Found) -> None:
        """Give the servers their files, restart those that need it, and see that all serve."""
        if not uids:
            return
        for uid in uids:
            self._update(uid, "--keep-running")
        time.sleep(RELOAD_SECONDS)
        for uid in [uid for uid in uids if self.codes[uid] == EXIT_NEEDS_RESTART]:
            if {*self.codes.values()} - {0, EXIT_NEEDS_RESTART, EXIT_OF_SSH}:
                break  # The same change might stop this server too.
            self._restart(uid)
        done = [uid for uid in uids if not self.codes[uid]]
        were_started = any(checks.why_unwell(uid, before) for uid in done)
        self._watch(done, STEADY_SECONDS if were_started else 0.0)

    def update_proxies(self, proxies: Sequence[str], found: Found) -> None:
        """Tell the clients' folder and the *proxies* of the newest chain, and update these."""
        set_up = self.hosts.set_up
        statuses = answered(found).values()
        for successor in filter(None, map(successor_in, statuses)):
            set_up.follow(successor)
        set_up.save()
        origins = {origin_of(status["chain"]) for status in statuses if status.get("chain")}
        served = "several" if len(origins) > 1 else "".join(origins) or "unknown"
        self.hosts = replace(self.hosts, options=(*self.hosts.options, f"--origin={served}"))
        # A proxy gets a new program only when the servers have shown that it works.
        are_servers_done = not any(self.codes.get(uid) for uid in set_up.config.servers)
        # The keepers that are down come first, so that they can take over from the others.
        for name in sorted(
            proxies, key=lambda name: name not in set_up.valkeys or self._serves(name)
        ):
            is_needed = name in set_up.valkeys and self._is_needed(name)
            may_restart = self.force or (are_servers_done and not is_needed)
            self._update(name, *() if may_restart else ("--keep-running",))
            if self.codes[name] == EXIT_NEEDS_RESTART:
                what = (
                    "the other keepers to serve, or for --force"
                    if is_needed
                    else "the servers to restart"
                )
                click.echo(f"{name}: has its files, but waits for {what}.", err=True)

    def _is_needed(self, keeper: str) -> bool:
        """Tell whether *keeper* serves, while the others are down or one has just failed."""
        others = [name for name in self.hosts.set_up.valkeys if name != keeper]
        has_failed = any(self.codes.get(name, 0) not in (0, EXIT_OF_SSH) for name in others)
        return (
            bool(others)
            and self._serves(keeper)
            and (has_failed or not any(map(self._serves, others)))
        )

    def _serves(self, name: str) -> bool:
        is_reached = self.codes.get(name) != EXIT_OF_SSH
        return is_reached and self.hosts.update(name, "--check", "--serves") == 0

    def _update(self, name: str, *options: str) -> None:
        if self.codes.get(name) != EXIT_OF_SSH:
            self.codes[name] = self.hosts.update(name, *options)
        if self.codes[name] == EXIT_OLD_FOLDER:
            # Another copy has got there since the check. Going on would split the hosts.
            raise FailedError(OLD_FOLDER.format(folder=self.hosts.set_up.folder, who=name))

    def _restart(self, uid: str) -> None:
        if not self.force and (why := checks.why_needed(uid, self.hosts.statuses())):
            click.echo(f"{uid}: has the users and keys, but was not restarted: {why}.", err=True)
            return
        self._update(uid)
        if not self.codes[uid]:
            self._watch([uid], STEADY_SECONDS)

    def _watch(self, uids: Sequence[str], steady_seconds: float) -> None:
        if uids:
            seconds = {"wait_seconds": self.wait_seconds, "steady_seconds": steady_seconds}
            for uid, why in checks.watch(uids, self.hosts.statuses, **seconds).items():
                click.echo(f"{uid}: {why}.", err=True)
                self.codes[uid] = UNWELL


def _all_members(set_up: SetUp, found: Found) -> list[str]:
    """Return the listed servers that are members, so that a removed one gets no new secrets."""
    checks.refuse_unlisted_members(set_up, found)
    members = checks.listed_members(set_up, found)
    for uid in set_up.config.servers:
        if uid not in members:
            remove = f"multipaxos setup {quoted(set_up.folder)} --remove {uid}"
            advice = f"Name it to install it, or run '{remove}'."
            click.echo(f"{uid}: is no member, and was left out. {advice}", err=True)
    return [*members]
