-- Builds the environment of all scripts, and returns the functions that compile and run them.
--
-- Scripts share this environment, so all of its tables are read-only. The functions in `host` are
-- written in Python. They are kept only in upvalues, which no script can reach without the debug
-- library.
--
-- Unlike in Redis, `pairs` and `rawget` find nothing in a library or in `_G`. Scripts have no
-- `load`, `getfenv` or `setfenv`. `struct` supports integers of up to eight bytes.

local host, make, encode_reply, limits = ...
local checked, survived = limits.checked, limits.survived

local READ_ONLY = "Attempt to modify a readonly table"
local STACKED_WORDS_MAX = 1000

-- The state of the running script: its SHA-1, the RESP version that it chose, and its cjson
-- settings.
local running = {}

---------------------------------------------------------------------------------- read-only tables

local is_read_only = {}

local function refuse_change()
  error(READ_ONLY, 2)
end

local hidden_metatable = setmetatable({}, { __newindex = refuse_change, __metatable = false })
is_read_only[hidden_metatable] = true

local function read_only(content)
  local metatable = { __index = content, __newindex = refuse_change, __metatable = hidden_metatable }
  local proxy = setmetatable({}, metatable)
  is_read_only[proxy] = true
  return proxy
end

-- Wraps a function such as rawset, which ignores metatables, so that it refuses read-only tables.
local function guarded(change)
  return function(target, ...)
    if is_read_only[target] then
      error(READ_ONLY, 0)
    end
    return change(target, ...)
  end
end

----------------------------------------------------------------------------------- calls to Python

-- Returns a wrapper for the Python function `name`, which checks afterwards whether the script must
-- stop. Pass it only strings and numbers: converting anything else for Python would allocate memory
-- in Lua, which could fail during the call.
local function hosted(name)
  local python_function = host[name]
  return function(...)
    return checked(python_function(...))
  end
end

local arguments, arrays = make.arguments(), make.arrays(hosted)
local host_double = hosted("double")
local host_call, host_sha1, host_bits = hosted("call"), hosted("sha1"), hosted("bits")
local host_gather, host_fault_of = hosted("gather"), hosted("fault_of")

------------------------------------------------------------------------------------ the library redis

local function with_code(text)
  text = text:gsub("^%-", ""):gsub("[\r\n]+$", "")
  return text:find(" ", 1, true) and text or "ERR " .. text
end

local function raise(text)
  error({ err = "ERR " .. text })
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = host.version,
  REDIS_VERSION_NUM = host.version_number,
}

local function as_reply(value, is_error, count, is_needed)
  value = count and arrays.new(value, count) or value
  return is_needed and arrays.real(value) or value, is_error
end

-- Runs a Redis command, and returns its reply and whether that is an error. A long list of
-- arguments is passed in parts, because it may fill Lua's stack, of which a call to Python needs
-- some too.
local function call(...)
  local words, count, bytes = { ... }, select("#", ...), 0
  for place = 1, count do
    local kind = type(words[place])
    if kind == "string" then
      bytes = bytes + #words[place]
    elseif kind ~= "number" then
      return { err = "ERR Lua redis lib command arguments must be strings or integers" }, true
    end
  end
  -- Limit the total size. Lua holds a repeated string only once, but Python gets a copy each time.
  if bytes > host.data_bytes then
    checked(host.exceeds_data())
  end
  if count > STACKED_WORDS_MAX then
    for first = 1, count, STACKED_WORDS_MAX do
      host_gather(unpack(words, first, math.min(count, first + STACKED_WORDS_MAX - 1)))
    end
    return as_reply(host_call(running.resp))
  end
  return as_reply(host_call(running.resp, ...))
end

function redis.call(...)
  local reply, is_error = call(...)
  if is_error then
    error(reply)
  end
  return reply
end

function redis.pcall(...)
  return (call(...))
end

function redis.error_reply(text, ...)
  local is_valid = type(text) == "string" and select("#", ...) == 0
  return { err = is_valid and with_code(text) or "ERR wrong number or type of arguments" }
end

function redis.status_reply(text, ...)
  local is_valid = type(text) == "string" and select("#", ...) == 0
  return is_valid and { ok = text } or redis.error_reply()
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    raise("wrong number of arguments")
  end
  local kind = type((...))
  return host_sha1((kind == "string" or kind == "number") and tostring((...)) or "")
end

function redis.setresp(version)
  if version ~= 2 and version ~= 3 then
    raise("RESP version must be 2 or 3.")
  end
  running.resp = version
end

function redis.set_repl(flags)
  if flags ~= redis.REPL_ALL then
    raise("Invalid replication flags. All servers apply all writes, so use REPL_ALL.")
  end
end

function redis.replicate_commands()
  return true
end

-- redis.log does nothing, because a script may run more than once, and must not fill the server's
-- log.
function redis.log() end

local bit = {}
for name in ("tobit tohex bnot band bor bxor lshift rshift arshift rol ror bswap"):gmatch("%S+") do
  bit[name] = function(...)
    local numbers = { ... }
    for place = 1, math.max(1, select("#", ...)) do
      numbers[place] = tonumber(numbers[place])
        or error(("bad argument #%d to '%s' (number expected)"):format(place, name), 2)
    end
    return host_bits(name, unpack(numbers)) or error(("too few arguments to '%s'"):format(name), 2)
  end
end

--------------------------------------------------------------------------------------- the globals

local globals = setmetatable({}, {
  __index = function(_, name)
    error(("Script attempted to access nonexistent global variable '%s'"):format(tostring(name)), 2)
  end,
})
local environment = read_only(globals)

for name in ([[
  _VERSION assert error getmetatable next pairs rawequal rawget select tonumber tostring
]]):gmatch("%S+") do
  globals[name] = _G[name]
end

local function load_text(source, name)
  if source:byte(1) == 27 then
    -- Precompiled code is refused, because Lua does not verify it, and invalid code could corrupt
    -- memory.
    return nil, "bytecode cannot be loaded"
  end
  local loaded, fault = limits.load(source, name)
  fault = fault or source:find("...", 1, true) and host_fault_of(string.dump(loaded))
  loaded = not fault and loaded or nil
  return loaded and setfenv(loaded, environment), fault
end

function globals.loadstring(source)
  return load_text(source .. "", "=loadstring")
end

local function with_plain_error(is_ok, ...)
  local fault = ...
  if not is_ok and type(fault) == "table" and type(rawget(fault, "err")) == "string" then
    return false, fault.err
  end
  return is_ok, ...
end

-- As in Redis, pcall returns the error of a command as a string, not as a table.
function globals.pcall(...)
  return with_plain_error(survived(pcall(...)))
end

function globals.collectgarbage(option)
  -- The other options would change the collector for all later scripts.
  if option == nil or option == "collect" or option == "count" or option == "step" then
    return collectgarbage(option)
  end
  return 0
end

local table_library = setmetatable({ insert = guarded(table.insert) }, { __index = table })

globals._G = environment
globals.unpack, globals.xpcall = limits.unpack, limits.xpcall
globals.rawset = guarded(rawset)
globals.setmetatable = guarded(setmetatable)
globals.ipairs, globals.type = arrays.ipairs, arrays.type
arrays.adapt(globals, "getmetatable next pairs rawget rawset setmetatable unpack")
arrays.adapt(table_library, "concat foreach foreachi getn insert maxn remove sort")
globals.bit = read_only(bit)
globals.cjson = read_only(
  make.cjson(arguments, hosted("parse_json"), host.null, running, arrays.real)
)
globals.cmsgpack = read_only(
  make.cmsgpack(arguments, hosted("pack_number"), hosted("unpack_number"), arrays.real)
)
globals.struct = read_only(
  make.struct(arguments, hosted("pack_field"), hosted("unpack_field"), bit.band)
)
globals.coroutine = read_only(coroutine)
globals.math = read_only(math)
globals.redis = read_only(redis)
globals.string = read_only(string)
globals.table = read_only(table_library)
getmetatable("").__metatable = hidden_metatable
math.randomseed(host.seed)

------------------------------------------------------------------------------------ running a script

local function compile(source)
  return limits.call(load_text, source, "@user_script")
end

-- Turns an error into an error reply that names the script and the line. The line is left out if a
-- tail call has removed it from the stack.
local function describe(fault)
  limits.notice(fault)
  local text = type(fault) == "table" and rawget(fault, "err")
  if type(text) ~= "string" then
    local is_text = type(fault) ~= "table"
    text = "ERR " .. (is_text and tostring(fault) or "unknown error")
  end
  local line = ""
  for level = 2, 10 do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == "@user_script" then
      line = ":" .. frame.currentline
      break
    end
  end
  local place = text:sub(1, 20):match("^ERR limits:%d+")
  if place then
    -- The error was raised in limits.lua, by the hook or by a replacement for one of Lua's
    -- functions. It is the script's mistake, so report the script's line instead.
    text = "ERR user_script" .. line .. text:sub(#place + 1)
  end
  return { err = ("%s script: %s, on @user_script%s."):format(text, running.digest, line) }
end

local function reply_of(script, keys, arguments, count, client_resp)
  globals.KEYS, globals.ARGV = keys, as_reply(arguments, false, count, true)
  local is_ok, result = survived(xpcall(script, describe))
  if not is_ok and type(result) == "string" then
    -- The error handler has failed too, as when memory runs out, so describe the error here.
    result = describe(result)
  end
  return encode_reply(result, client_resp, running.resp, host_double, arrays)
end

-- Runs a script, and returns its reply in the client's version of RESP. If the script was stopped,
-- Python ignores the returned reply.
local function run(digest, ...)
  running.digest, running.resp, running.json = digest, 2, nil
  local reply = limits.call(reply_of, ...)
  globals.KEYS, globals.ARGV = nil, nil
  return reply or "-ERR the script's result cannot be encoded\r\n"
end

return compile, run
