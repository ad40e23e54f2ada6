"""
The Lua scripts that simulated clients send. Each takes Redis commands as arguments and runs them.

A script runs the commands in order, and returns the list of their replies. In the arguments, ``;``
ends each command. Two other special arguments make a script depend on the data that it reads:

- ``@`` stands for the last string that a command has returned.
- A command that begins with ``?`` runs only if the command before it has returned a string.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha1
from typing import NamedTuple

from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand

END_OF_COMMAND = b";"
LAST_STRING = b"@"
IF_STRING = b"?"

_TEMPLATE = b"""
%(beginning)b
local replies, names, words, last, is_string = {}, {}, {}, '', false
for _, word in ipairs(%(arguments)b) do
  if word ~= ';' then
    words[#words + 1] = word == '@' and last or word
  else
    if words[1] ~= '?' or is_string then
      local first = words[1] == '?' and 2 or 1
      local is_done, reply = pcall(redis.%(call)b, unpack(words, first))
      names[#names + 1] = words[first]
      if not is_done then error({err = 'ERR in ' .. table.concat(names, ' ') .. '.'}) end
      is_string = type(reply) == 'string'
      replies[#replies + 1], last = reply, is_string and reply or last
    end
    words = {}
  end
end
return %(replies)b
"""


class Script(NamedTuple):
    """A Lua script that was built from ``_TEMPLATE``."""

    source: bytes
    raises: bool
    """
    Whether the script stops at the first failed command.

    Its error then lists the names of the commands that it has run.
    """

    @property
    def digest(self) -> bytes:
        """The SHA-1 digest by which EVALSHA refers to the script."""
        return sha1(self.source, usedforsecurity=False).hexdigest().encode()


def _build_script(
    *,
    prelude: bytes = b"",
    call: bytes = b"pcall",
    arguments: bytes = b"ARGV",
    replies: bytes = b"replies",
) -> Script:
    parts = {b"beginning": prelude, b"call": call, b"arguments": arguments, b"replies": replies}
    return Script(_TEMPLATE % parts, raises=call == b"call")


_KEYLESS_CALLS = b"""
local function ask(...) return redis.pcall(...) end
assert(ask('echo', 'x') == 'x' and ask('ping').ok == 'PONG' and #ask('time') == 2)
assert(ask('select', 16).err and ask('multi').err and ask('get').err)
"""
SCRIPTS = (
    _build_script(),
    _build_script(call=b"call"),
    _build_script(prelude=_KEYLESS_CALLS),
    # `share` is never read. It only makes cjson encode and decode a float.
    _build_script(arguments=b"cjson.decode(cjson.encode({words = ARGV, share = 0.5})).words"),
    _build_script(replies=b"cmsgpack.unpack(cmsgpack.pack({all = replies})).all"),
)
LONG_RUNNING_SCRIPT = _build_script(prelude=b"-- This takes long.")
"""A script that simulated servers take very long to run."""
SCRIPTS_BY_SOURCE_OR_DIGEST = {
    name: script
    for script in (*SCRIPTS, LONG_RUNNING_SCRIPT)
    for name in (script.source, script.digest)
}
"""Finds a script by its source, as sent with EVAL, or by its digest, as sent with EVALSHA."""


def eval_arguments(commands: Sequence[RawCommand], keys: Sequence[bytes] = ()) -> RawCommand:
    """Return the arguments that follow the script in EVAL: the key count, *keys* and *commands*."""
    arguments = (argument for command in commands for argument in (*command, END_OF_COMMAND))
    return b"%d" % len(keys), *keys, *arguments


def declared_keys(call: RawCommand) -> RawCommand:
    """Return the keys that an EVAL or EVALSHA *call* declares. Its script may use others too."""
    _, _, count, *arguments = call
    return tuple(arguments[: int(count)])


def embedded_commands(call: RawCommand) -> Iterator[RawCommand]:
    """Yield the commands in the arguments of an EVAL or EVALSHA *call*."""
    begin = len((b"EVAL", b"script", b"numkeys", *declared_keys(call)))
    while begin < len(call):
        end = call.index(END_OF_COMMAND, begin)
        yield call[begin:end]
        begin = end + 1
