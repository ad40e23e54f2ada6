-- Returns the function that encodes a script's result as a reply, by Redis' rules.
--
-- It is written in Lua so that the limit on memory covers it. It runs no metamethods.

local DEPTH_MAX = 100
local INTEGER_LIMIT = 2 ^ 63

local concat, format = table.concat, string.format

local function one_line(text)
  return (text:gsub("[\r\n]", " "))
end

local function bulk(text)
  return "$" .. #text .. "\r\n" .. text .. "\r\n"
end

local function integer(number)
  if not (number > -INTEGER_LIMIT and number < INTEGER_LIMIT) then
    return ":-9223372036854775808\r\n"
  end
  -- Adding zero drops the sign of a negative zero.
  return format(":%.0f\r\n", math.modf(number) + 0)
end

local function double(number)
  if number ~= number then
    return "nan"
  end
  for digits = 15, 16 do
    local text = format("%." .. digits .. "g", number)
    if tonumber(text) == number then
      return text
    end
  end
  return format("%.17g", number)
end

local function field(value, name, kind)
  local found = rawget(value, name)
  return type(found) == kind and found
end

-- Encodes a table that stands for a single value; returns nil for any other.
local function special(value, is_resp3)
  local text = field(value, "err", "string")
  if text then
    return "-" .. one_line(text) .. "\r\n"
  end
  text = field(value, "ok", "string")
  if text then
    return "+" .. one_line(text) .. "\r\n"
  end
  if field(value, "double", "number") then
    text = double(value.double)
    return is_resp3 and "," .. text .. "\r\n" or bulk(text)
  end
  if field(value, "big_number", "string") then
    text = one_line(value.big_number)
    return is_resp3 and "(" .. text .. "\r\n" or bulk(text)
  end
  local verbatim = field(value, "verbatim_string", "table")
  text = verbatim and field(verbatim, "format", "string") and field(verbatim, "string", "string")
  if text then
    local kind = format("%-3.3s:", verbatim.format)
    return is_resp3 and "=" .. bulk(kind .. text):sub(2) or bulk(text)
  end
end

-- Returns the header of a table that stands for a map, a set or an array, and a list of its items.
local function aggregate(value, is_resp3)
  local map, set, items = field(value, "map", "table"), field(value, "set", "table"), {}
  if map then
    for key, item in next, map do
      items[#items + 1] = key
      items[#items + 1] = item
    end
    return is_resp3 and "%" .. #items / 2 or "*" .. #items, items
  elseif set then
    for key in next, set do
      items[#items + 1] = key
    end
    return (is_resp3 and "~" or "*") .. #items, items
  end
  -- An array ends at its first nil.
  for place, item in ipairs(value) do
    items[place] = item
  end
  return "*" .. #items, items
end

local function encode(value, is_resp3, has_booleans, depth)
  local kind = type(value)
  if kind == "string" then
    return bulk(value)
  elseif kind == "number" then
    return integer(value)
  elseif kind == "boolean" and has_booleans then
    return is_resp3 and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
  elseif value == true then
    return ":1\r\n"
  elseif kind ~= "table" then
    return is_resp3 and "_\r\n" or "$-1\r\n"
  elseif depth > DEPTH_MAX then
    return "-ERR reached lua stack limit\r\n"
  end
  local single = special(value, is_resp3)
  if single then
    return single
  end
  local header, items = aggregate(value, is_resp3)
  for place = 1, #items do
    items[place] = encode(items[place], is_resp3, has_booleans, depth + 1)
  end
  return header .. "\r\n" .. concat(items)
end

return function(result, client_resp, script_resp)
  return encode(result, client_resp == 3, script_resp == 3, 1)
end
