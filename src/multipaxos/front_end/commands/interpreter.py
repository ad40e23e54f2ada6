"""
Turns each request of a client into an action that says what to do. It does no I/O.

Connection and server commands follow Redis. The data commands are defined by the *state machine*
(or *machine*): the replaceable code with which every server applies commands to the data. All other
features are subcommands of ``MULTIPAXOS``.
"""

from collections.abc import Mapping, Sequence

from multipaxos.front_end.commands import (
    own_commands,
    redis_commands,
    resp,
    script_commands,
    subscriptions,
    transactions,
)
from multipaxos.front_end.commands.actions import (
    Action,
    ArgumentCountError,
    Block,
    CommandRules,
    ConnectionState,
    Propose,
    Quit,
    RefusedError,
)
from multipaxos.front_end.commands.command_table import Request, Table, check_few, name_of, shown
from multipaxos.front_end.commands.permission import permitted
from multipaxos.front_end.commands.transactions import AT_ONCE, queue
from multipaxos.front_end.rights import ALL_RIGHTS, LOGIN, Rights
from multipaxos.machines.commands.waits import wait_of
from multipaxos.machines.declaring.outlines import Outline, outline_of_form, outlines_of
from multipaxos.machines.declaring.syntax import KEY_CHARACTERS_MAX, capitals
from multipaxos.machines.execution.arguments import command_from, in_database
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import TAGS, split_name
from multipaxos.machines.state_machine import Command, CommandForm
from multipaxos.machines.texts import spelled, text_of, value_of
from multipaxos.machines.texts.patterns import matcher
from multipaxos.system.clock import wall_milliseconds

_LATER = script_commands.COMMANDS | subscriptions.COMMANDS
TABLE = Table(redis_commands.COMMANDS | transactions.COMMANDS | _LATER | own_commands.COMMANDS)
"""The commands available with every state machine. They take precedence over the machine's."""
YIELDING = frozenset({"SENTINEL", "TIME", "UNWATCH", "WATCH", *_LATER})
"""
The commands in TABLE that give way to a custom state machine's command of the same name.

They were added after the first release, when custom machines may already have used these names.
"""

_DATED_FIRST = frozenset(name for name, one in COMMANDS.items() if one.syntax.is_dated_first)
"""The commands, such as XADD, to which the current time must be added before they are validated."""
_UNKNOWN = "", 0, False, False
_OF_BROWSERS = frozenset({"POST", "HOST:"})


def interpret(request: Sequence[bytes], *, caller: ConnectionState, rules: CommandRules) -> Action:
    """
    Return the action for *request*; an invalid request gets an error reply.

    *caller* describes the client, and *rules* the available commands.
    """
    rights = caller.login.rights
    command = (
        None if caller.is_only_listening else plain_command(request, rules, rights, caller.database)
    )
    if command is not None and caller.at_exec is None:
        propose = Propose(None, command, rules.encoding_of(command, caller.encoding))
        return propose if caller.queued is None else queue(propose, caller)
    known = name_of(request[0])
    is_queued = caller.queued is not None and known not in AT_ONCE
    as_of = caller.at_exec if is_queued and caller.at_exec else caller
    try:
        action = permitted(_interpret(known, request, as_of, rules), rights, rules.machine)
    except RefusedError as refused:
        action = resp.error(str(refused))
        is_queued |= caller.queued is not None and isinstance(refused, ArgumentCountError)
    return queue(action, caller) if is_queued else action


def plain_command(
    request: Sequence[bytes], rules: CommandRules, rights: Rights, database: int
) -> Command | None:
    """
    Convert *request* to a command of the state machine. This is a fast path for the usual cases.

    Return None in these cases:

    - The request is invalid, large, or not allowed by *rights*.
    - The command may block, needs a random number, or does not belong to the state machine.

    The caller must then use :func:`interpret`, which also produces the error replies.
    """
    name, words, has_value, reads = rules.names.get(request[0], _UNKNOWN)
    if not name or name in TABLE:
        return None
    whole = b"".join(request)
    # Leave the request to interpret() if it might exceed a size limit. The factor is the worst
    # case: escaping for JSON can turn one byte into six.
    if 6 * len(whole) > rules.value_bytes_max:
        return None
    # Nearly all requests are plain ASCII, which is decoded faster.
    if whole.isascii() and 0 not in whole:
        command = (name, *map(bytes.decode, request[1:]))
    elif has_value and len(request) == words:
        command = name, text_of(request[1]), value_of(request[2])
    else:
        command = command_from(rules.machine, name, request[1:])
    if len(command) == words and len(command[1]) <= KEY_CHARACTERS_MAX:
        if rights is ALL_RIGHTS or (
            database in rights.databases
            and command[1].startswith(rights.read if reads else rights.write)
        ):
            return (*command, TAGS[database]) if database else command
        return None
    machine = rules.machine
    if name in _DATED_FIRST:
        command = machine.dated(command, wall_milliseconds())
    command = machine.bounded(command, rules.value_bytes_max)
    if machine.refusal(command):
        return None
    command = in_database(machine, command, database)
    return None if rights is not ALL_RIGHTS and rights.refusal(command, machine) else command


def _interpret(
    known: str, request: Sequence[bytes], caller: ConnectionState, rules: CommandRules
) -> Action:
    """Return the action for *request*. The argument *known* is its command name in upper case."""
    name, *arguments = request
    if known in _OF_BROWSERS:
        # This is an HTTP request, so close the connection. It may be a cross-protocol attack, in
        # which a web page makes a browser send Redis commands in an HTTP body.
        return Quit(reply=b"")
    if not caller.is_trusted and known not in redis_commands.OPEN_TO_STRANGERS:
        raise RefusedError("NOAUTH Authentication required.")
    machine = rules.machine
    if caller.is_only_listening and (known in TABLE or known in machine.forms):
        subscriptions.check_for_listener(known)
    is_of_state = known in YIELDING and known in machine.forms and not machine.is_built_in
    if known in TABLE and not is_of_state:
        return TABLE.interpret(Request(known, arguments, caller, rules))
    command = own_commands.machine_command(name, arguments, rules, caller.database)
    propose = Propose(None, command, rules.encoding_of(command, caller.encoding))
    waits = known in rules.blocking and caller.queued is None and wait_of(command)
    if not waits:
        return propose
    check_few(arguments)
    return Block(propose)


# ----------------------------------------------------------------------------------------- COMMAND


def _forms(rules: CommandRules) -> Mapping[str, CommandForm]:
    """Return the syntax of each top-level command."""
    any_arguments = CommandForm(usage="", arguments_min=1, arguments_max=None)
    own = {
        name: rows[""].form if rows.keys() == {""} else any_arguments
        for name, rows in TABLE.items()
    }
    return {**rules.machine.forms, **own}


@TABLE.serves("COMMAND", "COMMAND INFO [command ...]", needs=LOGIN)
def _command_info(request: Request) -> Action:
    forms, encoding = _forms(request.rules), request.caller.encoding
    names = [name_of(name) for name in request.arguments] or list(forms)
    rows = []
    for name, bar, subcommand in (whole.partition("|") for whole in names):
        outlines = _outlines(name, request.rules) if name in forms else {}
        is_known = subcommand in outlines and bool(bar) == bool(subcommand)
        rows.append(_row(name, subcommand, outlines, request) if is_known else encoding.null)
    return resp.array(rows)


@TABLE.serves("COMMAND DOCS [command ...]", needs=LOGIN)
def _command_docs(request: Request) -> Action:
    forms, encoding = _forms(request.rules), request.caller.encoding
    names = [name_of(name) for name in request.arguments] or list(forms)
    docs = {
        name.lower(): documentation(forms[name], encoding, is_of_state=name not in TABLE)
        for name in names
        if name in forms
    }
    return encoding.mapping(docs)


@TABLE.serves("COMMAND LIST [FILTERBY PATTERN pattern]", needs=LOGIN)
def _command_list(request: Request) -> Action:
    names = sorted(name.lower() for name in _forms(request.rules))
    match [shown(word) for word in request.arguments]:
        case []:
            found = names
        case [*words, pattern] if [*map(capitals, words)] == ["FILTERBY", "PATTERN"]:
            found = [*filter(matcher(spelled(pattern)), names)]
        case _:
            raise RefusedError("ERR syntax error")
    return resp.array([resp.bulk(name) for name in found])


@TABLE.serves("COMMAND GETKEYS command [argument ...]", needs=LOGIN)
def _command_getkeys(request: Request) -> Action:
    name, *arguments = request.arguments
    machine, known = request.rules.machine, name_of(name)
    if known not in _forms(request.rules):
        raise RefusedError("ERR Invalid command specified")
    if known in TABLE or machine.forms[known].first_key is None:
        raise RefusedError("ERR The command has no key arguments")
    if not machine.forms[known].fits(len(arguments)):
        raise RefusedError("ERR Invalid number of arguments specified for command")
    keys = machine.keys((known, *map(text_of, arguments)))
    return resp.array([resp.bulk(key) for key in dict.fromkeys(split_name(one)[1] for one in keys)])


@TABLE.serves("COMMAND COUNT", needs=LOGIN)
def _command_count(request: Request) -> Action:
    return resp.integer(len(_forms(request.rules)))


def _outlines(name: str, rules: CommandRules) -> dict[str, Outline]:
    """
    Return the arity and the key positions of the command *name*, by subcommand.

    The "register" state machine lets clients omit the key. Its commands are nevertheless described
    in the form that has a key.
    """
    form, is_ours = rules.machine.forms.get(name), getattr(rules.machine, "own_keyed", None)
    if form is None or name in TABLE:
        usages = [row.form.usage for row in TABLE[name].values()]
    elif name in COMMANDS and (is_ours or form is COMMANDS[name].form):
        usages = [COMMANDS[name].usage]
    else:
        return {"": outline_of_form(form)}
    # Report the channels of these commands as keys, because Redis routes them like keys.
    if name in ("SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"):
        usages = [usage.replace("channel", "key") for usage in usages]
    return outlines_of(usages)


def _row(name: str, subcommand: str, outlines: dict[str, Outline], request: Request) -> resp.Reply:
    """Return a row of Redis' table of commands: name, arity, flags, which arguments are keys."""
    (arity, *positions, has_movable_keys), encoding = outlines[subcommand], request.caller.encoding
    if name in TABLE:
        flags = ["loading", "stale", "fast"]
    else:
        flags = ["readonly"] if request.rules.machine.forms[name].reads else ["write", "denyoom"]
    flags += ["movablekeys"] if has_movable_keys else []
    inner = [_row(name, word, outlines, request) for word in outlines if word and not subcommand]
    return resp.array(
        [
            resp.bulk(f"{name}|{subcommand}".removesuffix("|").lower()),
            resp.integer(arity),
            encoding.set([resp.simple(flag) for flag in flags]),
            *map(resp.integer, positions),
            # Categories, tips and key specifications are left empty.
            *[encoding.set([])] * 3,
            resp.array(inner) if inner else encoding.set([]),
        ]
    )


def documentation(form: CommandForm, encoding: resp.Encoding, *, is_of_state: bool) -> resp.Reply:
    """Return a command's entry for COMMAND DOCS."""
    group = "generic" if is_of_state else "connection"
    return encoding.mapping({"summary": resp.bulk(form.usage), "group": resp.bulk(group)})
