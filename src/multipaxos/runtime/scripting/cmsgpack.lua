-- Makes the library cmsgpack. Python packs and unpacks the numbers.

local pack_number, unpack_number = ...

local DEPTH_MAX = 16
local NIL, FALSE, TRUE = 0xc0, 0xc2, 0xc3

-- For each kind: its first byte when it is short, the length at which it is no longer short, and
-- its first byte by the size of its length.
local STRING = { short = 0xa0, limit = 32, long = { [1] = 0xd9, [2] = 0xda, [4] = 0xdb } }
local ARRAY = { short = 0x90, limit = 16, long = { [2] = 0xdc, [4] = 0xdd } }
local MAP = { short = 0x80, limit = 16, long = { [2] = 0xde, [4] = 0xdf } }

-- The size of a number after its first byte.
local NUMBER_SIZES = { [0xca] = 4, [0xcb] = 8 }
for power = 0, 3 do
  NUMBER_SIZES[0xcc + power], NUMBER_SIZES[0xd0 + power] = 2 ^ power, 2 ^ power
end

local function header(kind, length)
  if length < kind.limit then
    return string.char(kind.short + length)
  end
  local size = length < 2 ^ 8 and kind.long[1] and 1 or length < 2 ^ 16 and 2 or 4
  local bytes = string.char(kind.long[size])
  for place = size - 1, 0, -1 do
    bytes = bytes .. string.char(math.floor(length / 256 ^ place) % 256)
  end
  return bytes
end

local function pack(value, depth)
  local kind = type(value)
  if kind == "string" then
    return header(STRING, #value) .. value
  elseif kind == "number" then
    return pack_number(value)
  elseif kind == "boolean" then
    return string.char(value and TRUE or FALSE)
  elseif kind ~= "table" or depth > DEPTH_MAX then
    return string.char(NIL)
  end
  local count, is_array, items = 0, true, {}
  for _ in next, value do
    count = count + 1
    is_array = is_array and rawget(value, count) ~= nil
  end
  if is_array then
    for place = 1, count do
      items[place] = pack(rawget(value, place), depth + 1)
    end
  else
    for key, item in next, value do
      items[#items + 1] = pack(key, depth + 1) .. pack(item, depth + 1)
    end
  end
  return header(is_array and ARRAY or MAP, count) .. table.concat(items)
end

local function take(input, size)
  if input.offset + size > #input.text then
    error("Missing bytes in input.", 0)
  end
  input.offset = input.offset + size
  return input.text:sub(input.offset - size + 1, input.offset)
end

-- Returns the kind and the length of what begins with the byte `first`.
local function read_header(input, first)
  for _, kind in ipairs({ STRING, ARRAY, MAP }) do
    if first >= kind.short and first < kind.short + kind.limit then
      return kind, first - kind.short
    end
    for size, byte in pairs(kind.long) do
      if first == byte then
        local length = 0
        for _ = 1, size do
          length = length * 256 + take(input, 1):byte()
        end
        return kind, length
      end
    end
  end
  error("Bad data format in input.", 0)
end

local function read(input)
  local first = take(input, 1):byte()
  if first < 0x80 or first >= 0xe0 or NUMBER_SIZES[first] then
    return unpack_number(string.char(first) .. take(input, NUMBER_SIZES[first] or 0))
  elseif first == NIL then
    return nil
  elseif first == TRUE or first == FALSE then
    return first == TRUE
  end
  local kind, length = read_header(input, first)
  if kind == STRING then
    return take(input, length)
  end
  local items = {}
  for place = 1, length do
    local key = kind == ARRAY and place or read(input)
    items[key] = read(input)
  end
  return items
end

local cmsgpack = {}

function cmsgpack.pack(...)
  local values = { ... }
  for place = 1, select("#", ...) do
    values[place] = pack(values[place], 1)
  end
  return table.concat(values)
end

-- Returns the offset of the rest, or -1 if there is none, and at most `limit` values.
function cmsgpack.unpack_limit(text, limit, offset)
  local input, values, count = { text = text, offset = offset or 0 }, {}, 0
  while count < limit and input.offset < #text do
    count = count + 1
    values[count] = read(input)
  end
  return input.offset < #text and input.offset or -1, unpack(values, 1, count)
end

function cmsgpack.unpack_one(text, offset)
  return cmsgpack.unpack_limit(text, 1, offset)
end

function cmsgpack.unpack(text)
  return select(2, cmsgpack.unpack_limit(text, math.huge))
end

return cmsgpack
