"""
``multipaxos status``: show the state of every server.

With ``--json``, each server has these fields:

- ``reachable``: if false, ``reason`` says why, and ``heard_by`` lists the peers that it answers.
- ``uid``, ``cluster``, ``chain``, ``release``, ``members``, ``rules``, ``alarms``, ``master`` and
  ``queue_length``.
- ``phase``: ``serving``, ``cut off``, ``joining``, ``waits to be added``, ``removed``, ``no memory:
  waiting for ...`` (the servers in ``waits_for``), or ``sitting out until link N`` (``sits_out``:
  it is a member that may not vote yet).
- ``link``: the newest link learned, or -1. ``promised`` and ``accepted`` are for the next link.
- ``charter_since``: the link that last changed the members or rules.
- ``succeeds``: the chain that this chain has replaced. If this chain was itself replaced,
  ``given_up_for`` names the newer chain, and ``advice`` the local files that record it.
- ``state``, ``machine_version``: the kind of state machine, and its newest installed version.
- ``holds_version``: whether the server keeps the cluster at its version.
- ``value``, ``has_keys``: the single value or the number of keys, and whether the state has keys.
- ``lease``: null, or its ``kind`` (``held`` or ``respected``) and ``seconds_left``.
- ``peers``: the seconds since each peer was heard. ``peers_gone`` lists those that do not answer.
  If the command could not reach a voter, ``hears`` lists the voters that answer this server.
- ``outsiders``: the servers that contact it, but are not members.
- ``lost_votes``: the voters without state, if too few others are left to admit them again.
- ``refused_datagrams``, ``refused_by_reason``: the peer messages refused or not sent since it
  started.
- ``quota_used_bytes``, ``database_bytes``, ``valkeys``: the size of the state and of its parts.
- ``memory_for_state_bytes``: the largest state for which it has memory.
- ``cluster_keys``: the accepted keys' ids, newest last. ``unsealed`` stands for no encryption.
- ``users``, ``users_file``: digests of the users in force, and of the host's own file.
- ``fault_layer``: the faults that the lab injects, or ``off``.
"""

import json
import sys
import textwrap
from collections.abc import Iterator
from typing import Any

import click
from rich.text import Text

from multipaxos.cli.cluster_access.failures import add_cluster_options
from multipaxos.cli.cluster_access.targets import TargetServers, cluster_options
from multipaxos.cli.cluster_access.valkey_status import add_valkey_details, describe_valkey
from multipaxos.cli.framework.entry_point import EXIT_FAILED, EXIT_NOT_DONE
from multipaxos.cli.framework.output import COLUMN_GAP, open_console, table
from multipaxos.cli.framework.parameters import timeout_option
from multipaxos.client import ClientError, OtherServerError
from multipaxos.health.alarms import (
    alarm_sentences,
    cluster_alarms,
    describe_by_value,
    describe_split_brain,
    format_names,
    has_quorum,
    is_error_from_running_server,
    lost_majority_advice,
    peers_in_contact_with,
    quorum_health,
    warning_sentences,
)
from multipaxos.health.statuses import (
    StatusResponses,
    fetch_cluster_status,
    fetch_target_statuses,
    newest_status,
    successful_statuses,
)
from multipaxos.machines.register import Register
from multipaxos.server_status import ServerStatus
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE, SERVING_STYLE, WAITING_STYLE, uid_style
from multipaxos.units import format_size

COLUMNS = ("server", "state", "link", "value", "master", "lease", "promised", "accepted")
WIDTH_MIN = 20
VALUE_WIDTH_MIN = 10
"""If the value's column would be narrower than this, paragraphs replace the table."""


@click.command()
@click.argument("uids", metavar="[SERVER]...", nargs=-1)
@click.option("--check", is_flag=True, help="Exit with code 3 if too few servers take part.")
@cluster_options(timeout=timeout_option(default=2.0))
def status(targets: TargetServers, uids: tuple[str, ...], check: bool) -> None:
    """
    Show each server's log position, value, master, lease, proposals and release, or only SERVER's.

    "link" is the newest log entry; "promised" and "accepted" refer to the next one. The sizes of
    the databases, any Valkeys and alarms are listed below. A server that cannot be asked is judged
    by what the others hear.

    Exit code 0: at least one of these servers answered. Exit code 1: none did, they belong to
    different clusters ("chains") or to a replaced one, or --check cannot tell. Exit code 3, only
    with --check: too few servers take part for a write to succeed.
    """
    if uids:
        targets = targets.with_servers(",".join(uids))
        responses = fetch_target_statuses(targets)
    else:
        _, responses = fetch_cluster_status(targets)
    print_statuses(add_valkey_details(responses, targets), as_json=targets.as_json)
    if not successful_statuses(responses) or describe_split_brain(responses):
        sys.exit(EXIT_FAILED)
    if not check:
        return
    if uids:
        _, responses = fetch_cluster_status(targets)
    verdict = has_quorum(responses)
    if verdict is None:
        sys.exit(EXIT_FAILED)
    if not verdict:
        sys.exit(EXIT_NOT_DONE)


def print_statuses(responses: StatusResponses, *, as_json: bool) -> None:
    """Print the servers' statuses, as text or as JSON."""
    if as_json:
        click.echo(json.dumps(statuses_as_json(responses)))
        return
    console = open_console()
    for line in format_statuses(responses, console.width):
        console.print(line)
    quorum = quorum_health(responses)
    if quorum is not None and quorum.failures_tolerated < 0:
        click.echo(add_cluster_options(lost_majority_advice(responses)))


def statuses_as_json(responses: StatusResponses) -> dict[str, dict[str, Any]]:
    """Return each server's status as a JSON object."""
    return {uid: _server_as_json(uid, responses) for uid in responses}


def _server_as_json(uid: str, responses: StatusResponses) -> dict[str, Any]:
    answer = responses[uid]
    if isinstance(answer, ClientError):
        return {
            "reachable": False,
            "reason": str(answer),
            "heard_by": peers_in_contact_with(uid, responses),
        }
    alarms = {**cluster_alarms(responses), **answer.alarms}
    return {"reachable": True, **answer.to_dict(), "alarms": alarms}


def format_statuses(responses: StatusResponses, width: int) -> list[Text]:
    """Return the statuses as a table, or as paragraphs if *width* is too narrow for a table."""
    lines = _table(responses, width, shows_release=True)
    if not lines:
        lines = _table(responses, width, shows_release=False) or list(_paragraphs(responses, width))
        lines += wrap_lines(describe_releases(responses), style="", width=width)
    upgrade = wrap_lines(describe_unfinished_upgrade(responses), WAITING_STYLE, width)
    sizes = wrap_lines(_database_sizes(responses), style="", width=width)
    return [*lines, *upgrade, *sizes, *_valkey_lines(responses), *alarm_lines(responses, width)]


def alarm_lines(responses: StatusResponses, width: int) -> Iterator[Text]:
    """Yield all alarms and warnings, wrapped to *width*."""
    for sentence in alarm_sentences(responses):
        yield from wrap_lines(sentence, ERROR_STYLE, width)
    for sentence in warning_sentences(responses):
        yield from wrap_lines(sentence, WAITING_STYLE, width)


def wrap_lines(message: str, style: str, width: int) -> Iterator[Text]:
    """Yield *message* in lines of at most *width* columns."""
    for line in textwrap.wrap(message, max(WIDTH_MIN, width)):
        yield Text(line, style=style)


def _database_sizes(responses: StatusResponses) -> str:
    statuses = successful_statuses(responses).values()
    if not statuses:
        return ""
    sizes = newest_status(statuses).database_bytes
    phrases = [f"database {number} has {format_size(size)}" for number, size in sizes.items()]
    return f"Size: {', '.join(phrases)}." if phrases else ""


def _valkey_lines(responses: StatusResponses) -> Iterator[Text]:
    """Describe the Valkeys that store their data in the cluster, with primary and standbys."""
    statuses = successful_statuses(responses).values()
    if not statuses:
        return
    for valkey in newest_status(statuses).valkeys:
        summary, *host_lines = describe_valkey(valkey)
        for line in (f"Valkey {summary}", *host_lines):
            yield Text(printable(line))


def describe_releases(responses: StatusResponses) -> str:
    """Describe which server runs which release."""
    statuses = successful_statuses(responses)
    releases = {uid: response.release for uid, response in statuses.items()}
    groups = describe_by_value({uid: release for uid, release in releases.items() if release})
    return f"Release {'; '.join(groups)}." if groups else ""


def describe_unfinished_upgrade(responses: StatusResponses) -> str:
    """Return a warning if a server has a newer state machine than the chain uses, else ""."""
    answers = successful_statuses(responses)
    statuses = {uid: answer for uid, answer in answers.items() if answer.rules}
    if not statuses:
        return ""
    version = newest_status(statuses.values()).chain_version
    if all(response.machine_version <= version for response in statuses.values()):
        return ""
    # A server can be configured to keep the chain from switching to a newer version.
    holders = [uid for uid, answer in statuses.items() if answer.holds_version]
    state = f"at version {version}"
    if holders:
        state = f"held at version {version} by {format_names(holders)}"
    return f"The chain is {state}: the upgrade is not finished."


# -- as a table, where there is room ---------------------------------------------------------------


def _table(responses: StatusResponses, width: int, *, shows_release: bool) -> list[Text]:
    """Return the lines of a table; none if it does not fit into *width* columns."""
    statuses = successful_statuses(responses)
    rows = {uid: [_name(uid), *_cells(response)] for uid, response in statuses.items()}
    titles = [Text(title, style="bold") for title in COLUMNS]
    value_column = COLUMNS.index("value")
    titles[value_column] = Text(_state_machine_name(responses), style="bold")
    if shows_release and describe_releases(responses):
        titles.append(Text("release", style="bold"))
        for uid, response in statuses.items():
            rows[uid].append(Text(printable(response.release or "-")))
    columns = zip(titles, *rows.values(), strict=True)
    widths = [max(cell.cell_len for cell in column) for column in columns]
    gaps_width = len(COLUMN_GAP) * (len(widths) - 1)
    other_columns_width = sum(widths) - widths[value_column]
    value_width = width - gaps_width - other_columns_width
    if value_width < min(widths[value_column], VALUE_WIDTH_MIN):
        return []
    for row in (titles, *rows.values()):
        row[value_column].truncate(value_width, overflow="ellipsis")
    header, *others = table([titles, *rows.values()])
    lines = dict(zip(rows, others, strict=True))
    for uid, answer in responses.items():
        if isinstance(answer, ClientError):
            name = _name(uid) + " " * (len(COLUMNS[0]) - len(uid))
            styled_reason = _describe_missing_status(uid, answer, responses)
            lines[uid] = Text.assemble(name, COLUMN_GAP, styled_reason)
            lines[uid].truncate(width, overflow="ellipsis")
    body = [lines[uid] for uid in responses]
    return [header, *body] if rows else body


def _cells(answer: ServerStatus) -> list[Text]:
    newest_link = str(answer.link) if answer.link >= 0 else "-"
    return [
        _phase(answer),
        Text(newest_link),
        Text(_value(answer)),
        Text(printable(answer.master or "-")),
        Text(_lease(answer) or "-"),
        Text(answer.promised or "-"),
        Text(answer.accepted or "-"),
    ]


# -- as paragraphs, on a narrow screen -------------------------------------------------------------


def _paragraphs(responses: StatusResponses, width: int) -> Iterator[Text]:
    """Yield a few lines for each server, at most *width* wide."""
    for uid, answer in responses.items():
        indent = " " * len(uid + COLUMN_GAP)
        head = Text.assemble(_name(uid), COLUMN_GAP)
        if isinstance(answer, ClientError):
            why, style = _describe_missing_status(uid, answer, responses)
            wrapped_lines = textwrap.wrap(why, max(WIDTH_MIN, width - len(indent)))
            yield Text.assemble(head, (wrapped_lines[0], style))
            yield from (Text(indent + line, style=style) for line in wrapped_lines[1:])
            continue
        yield Text.assemble(head, _phase(answer))
        lease_suffix = f", lease {_lease(answer)}" if answer.lease else ""
        machine = _state_machine_name(responses)
        value = Text(f"{indent}link {answer.link}, {machine}: {_value(answer)}")
        value.truncate(width, overflow="ellipsis")
        yield value
        yield Text(f"{indent}master {printable(answer.master or '-')}{lease_suffix}")
        promised = answer.promised or "-"
        accepted = answer.accepted or "-"
        yield Text(f"{indent}promised {promised}, accepted {accepted}")


# -- single fields ---------------------------------------------------------------------------------


def _name(uid: str) -> Text:
    return Text(uid, style=uid_style(uid))


def _phase(answer: ServerStatus) -> Text:
    if answer.waits_for_switch:
        return Text("waits for the switch", style=WAITING_STYLE)
    style = SERVING_STYLE if answer.is_serving else WAITING_STYLE
    return Text(printable(answer.phase), style=style)


def _lease(answer: ServerStatus) -> str:
    lease = answer.lease
    return f"{lease.kind} {lease.seconds_left:.1f} s" if lease else ""


def _state_machine_name(responses: StatusResponses) -> str:
    """Return the kind of state machine that all servers run, or else "value"."""
    kinds = {response.state for response in successful_statuses(responses).values()}
    kind = kinds.pop() if len(kinds) == 1 else ""
    return printable(kind) or "value"


def _value(answer: ServerStatus) -> str:
    if answer.value is None:
        return "-"
    shown = printable(answer.value)
    # A register without keys reports its single string. Otherwise the value is a summary of the
    # state, such as the number of keys.
    is_text = answer.state == Register.kind and not answer.has_keys
    return f'"{shown}"' if is_text else shown


def _describe_missing_status(
    uid: str, error: ClientError, responses: StatusResponses
) -> tuple[str, str]:
    """Return why *uid* has no status, and the style; a missing non-member is not an error."""
    statuses = successful_statuses(responses).values()
    members = {uid for status in statuses for uid in status.member_uids}
    if peers_in_contact := peers_in_contact_with(uid, responses):
        why = f"cannot be asked: {printable(str(error))}"
        return f"takes part (heard by {format_names(peers_in_contact)}), but {why}", WAITING_STYLE
    if members and uid not in members:
        return f"not a member, and {_describe_error(error)}", WAITING_STYLE
    return _describe_error(error), ERROR_STYLE


def _describe_error(error: ClientError) -> str:
    if is_error_from_running_server(error):
        problem = "runs, but cannot be asked"
    elif isinstance(error, OtherServerError):
        problem = "belongs to another cluster"
    else:
        problem = "not reachable"
    return f"{problem}: {printable(str(error))}"
