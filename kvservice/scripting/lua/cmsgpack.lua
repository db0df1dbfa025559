-- MessagePack as lua-cmsgpack 0.4 reads and writes it: integers wherever a number is whole, floats where they are exact.
--
-- Given: binary.lua, and compiled versions of pack and unpack for the common cases (lua_codecs.h).

local binary, compiled_pack, compiled_unpack = ...
local error, type, next, rawget, select, tonumber = error, type, next, rawget, select, tonumber
local byte, char, sub, floor, concat, pcall, unpack = string.byte, string.char, string.sub, math.floor, table.concat, pcall, unpack
local integer, integer_at = binary.integer, binary.integer_at

local DEPTH_MAX = 16
local cmsgpack = {
  _NAME = 'cmsgpack', _VERSION = 'lua-cmsgpack 0.4.0', _COPYRIGHT = '', _DESCRIPTION = 'MessagePack C implementation for Lua',
}

-- Writing ----------------------------------------------------------------------------------------------------------

local function number_bytes(value)
  if floor(value) ~= value or value < -9223372036854775808 or value >= 9223372036854775808 then
    local short = binary.float(value)
    return binary.float_at(short, 1) == value and '\202' .. short or '\203' .. binary.double(value)
  elseif value >= 0 then
    if value < 128 then
      return char(value)
    elseif value < 256 then
      return char(204, value)
    elseif value < 65536 then
      return '\205' .. integer(value, 2)
    elseif value < 4294967296 then
      return '\206' .. integer(value, 4)
    end
    return '\207' .. integer(value, 8)
  elseif value >= -32 then
    return char(256 + value)
  elseif value >= -128 then
    return char(208, 256 + value)
  elseif value >= -32768 then
    return '\209' .. integer(value, 2)
  elseif value >= -2147483648 then
    return '\210' .. integer(value, 4)
  end
  return '\211' .. integer(value, 8)
end

local function string_head(length)
  if length < 32 then
    return char(160 + length)
  elseif length < 256 then
    return char(217, length)
  elseif length < 65536 then
    return '\218' .. integer(length, 2)
  end
  return '\219' .. integer(length, 4)
end

local function table_head(length, short, long)
  if length < 16 then
    return char(short + length)
  elseif length < 65536 then
    return char(long) .. integer(length, 2)
  end
  return char(long + 1) .. integer(length, 4)
end

-- Returns how many pairs a table has, and whether its keys are 1, 2 and so on.
local function measure(values)
  local count, last, is_array = 0, 0, true
  for key in next, values do
    count = count + 1
    if type(key) ~= 'number' or key < 1 or floor(key) ~= key then
      is_array = false
    elseif key > last then
      last = key
    end
  end
  return count, is_array and last == count
end

local function append(value, pieces, count, depth)
  local kind = type(value)
  count = count + 1
  if kind == 'string' then
    pieces[count], pieces[count + 1] = string_head(#value), value
    return count + 1
  elseif kind == 'number' then
    pieces[count] = number_bytes(value)
  elseif kind == 'boolean' then
    pieces[count] = value and '\195' or '\194'
  elseif kind ~= 'table' or depth == DEPTH_MAX then
    pieces[count] = '\192'
  else
    local length, is_array = measure(value)
    if is_array then
      pieces[count] = table_head(length, 144, 220)
      for position = 1, length do
        count = append(rawget(value, position), pieces, count, depth + 1)
      end
    else
      pieces[count] = table_head(length, 128, 222)
      for key, element in next, value do
        count = append(element, pieces, append(key, pieces, count, depth + 1), depth + 1)
      end
    end
  end
  return count
end

function cmsgpack.pack(...)
  local arguments = select('#', ...)
  if arguments == 0 then
    error("bad argument #0 to 'pack' (MessagePack pack needs input.)", 2)
  end
  local packed = arguments == 1 and compiled_pack(...)
  if packed then
    return packed
  end
  local pieces, count = {}, 0
  for position = 1, arguments do
    count = append((select(position, ...)), pieces, count, 0)
  end
  return concat(pieces, '', 1, count)
end

-- Reading ----------------------------------------------------------------------------------------------------------

-- The text that is read, and where the next value begins.
local text, at

-- Moves over so many bytes; returns where they begin.
local function take(length)
  local start = at
  at = at + length
  if at > #text + 1 then
    error('Missing bytes in input.', 0)
  end
  return start
end

local function unsigned(length)
  return (integer_at(text, take(length), length))
end

local function signed(length)
  local value, high, low = integer_at(text, take(length), length)
  if length == 8 then
    return high >= 2147483648 and (high - 4294967296) * 4294967296 + low or value
  end
  local limit = 256 ^ length
  return value >= limit / 2 and value - limit or value
end

local function string_of(length)
  local start = take(length)
  return sub(text, start, at - 1)
end

local read

local function array_of(length)
  local values = {}
  for position = 1, length do
    values[position] = read()
  end
  return values
end

local function map_of(length)
  local values = {}
  for _ = 1, length do
    local key = read()
    if key == nil or key ~= key then
      error(key == nil and 'table index is nil' or 'table index is NaN', 0)
    end
    values[key] = read()
  end
  return values
end

local READERS = {
  [192] = function() return nil end,
  [194] = function() return false end,
  [195] = function() return true end,
  [202] = function() return binary.float_at(text, take(4)) end,
  [203] = function() return binary.double_at(text, take(8)) end,
  [204] = function() return unsigned(1) end,
  [205] = function() return unsigned(2) end,
  [206] = function() return unsigned(4) end,
  [207] = function() return signed(8) end,
  [208] = function() return signed(1) end,
  [209] = function() return signed(2) end,
  [210] = function() return signed(4) end,
  [211] = function() return signed(8) end,
  [217] = function() return string_of(unsigned(1)) end,
  [218] = function() return string_of(unsigned(2)) end,
  [219] = function() return string_of(unsigned(4)) end,
  [220] = function() return array_of(unsigned(2)) end,
  [221] = function() return array_of(unsigned(4)) end,
  [222] = function() return map_of(unsigned(2)) end,
  [223] = function() return map_of(unsigned(4)) end,
}

function read()
  local first = byte(text, take(1))
  if first < 128 then
    return first
  elseif first < 144 then
    return map_of(first - 128)
  elseif first < 160 then
    return array_of(first - 144)
  elseif first < 192 then
    return string_of(first - 160)
  elseif first >= 224 then
    return first - 256
  end
  local reader = READERS[first]
  if not reader then
    error('Bad data format in input.', 0)
  end
  return reader()
end

local function read_up_to(limit)
  local values, count = {}, 0
  while at <= #text and count < limit do
    count = count + 1
    values[count] = read()
  end
  return values, count
end

-- Returns what is read, how many values that are, and where the next begins, counted from 0; -1 behind the last.
local function read_from(name, source, limit, offset)
  if type(source) ~= 'string' and type(source) ~= 'number' then
    error("bad argument #1 to '" .. name .. "' (string expected, got " .. type(source) .. ')', 3)
  end
  text = source .. ''
  if offset < 0 or limit < 0 then
    error('Invalid request to unpack with offset of ' .. offset .. ' and limit of ' .. #text .. '.', 3)
  elseif offset > #text then
    error('Start offset ' .. offset .. ' greater than input length ' .. #text .. '.', 3)
  end
  at = offset + 1
  local ok, values, count = pcall(read_up_to, limit)
  local rest = at <= #text and at - 1 or -1
  text = ''
  if not ok then
    error(values, 3)
  end
  return values, count, rest
end

function cmsgpack.unpack(source)
  local is_read, value = compiled_unpack(source)
  if is_read then
    return value
  end
  local values, count = read_from('unpack', source, 2147483647, 0)
  return unpack(values, 1, count)
end

function cmsgpack.unpack_one(source, offset)
  local values, _, rest = read_from('unpack_one', source, 1, tonumber(offset or 0) or 0)
  return rest, values[1]
end

function cmsgpack.unpack_limit(source, limit, offset)
  local values, count, rest = read_from('unpack_limit', source, tonumber(limit or 0) or 0, tonumber(offset or 0) or 0)
  return rest, unpack(values, 1, count)
end

return cmsgpack
