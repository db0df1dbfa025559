-- Binary structures as the library struct 0.2 packs and unpacks them; sizes are those of x86-64.

-- The host gives `with_fast_paths`, which puts a C function in front of pack and unpack (lua_binary.h).
local binary, with_fast_paths = ...
local error, type, select, pcall, tonumber, tostring, unpack = error, type, select, pcall, tonumber, tostring, unpack
local find, match, rep, reverse, sub = string.find, string.match, string.rep, string.reverse, string.sub
local concat, floor, ceil, frexp = table.concat, math.floor, math.ceil, math.frexp

local struct = {}

local INTEGER_BYTES_MAX = 32
local SIZES = {b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1, s = 0}
local DIGITS_MAY_FOLLOW = {i = true, I = true, c = true}

local function fail(position, name, reason)
  error('bad argument #' .. position .. " to '" .. name .. "' (" .. reason .. ')', 0)
end

-- Errors name the line of the script, and no line of ours.
local function settled(level, ok, ...)
  if not ok then
    error((...), level)
  end
  return ...
end

local function text_of(value, position, name)
  if type(value) ~= 'string' and type(value) ~= 'number' then
    fail(position, name, 'string expected, got ' .. type(value))
  end
  return tostring(value)
end

-- Returns the bits that two small whole numbers share.
local function common_bits(left, right)
  local result, place = 0, 1
  while left > 0 and right > 0 do
    if left % 2 == 1 and right % 2 == 1 then
      result = result + place
    end
    left, right, place = floor(left / 2), floor(right / 2), place * 2
  end
  return result
end

-- Returns how many bytes align a value, as the library has it: also for sizes that are no power of 2.
local function padding_of(position, size, alignment)
  local step = size < alignment and size or alignment
  if step <= 1 then
    return 0
  end
  return common_bits(step - common_bits(position, step - 1), step - 1)
end

-- Calls visit(option, size, padding, is_big) for each value of a format, where padding aligns it, and adds up what
-- visit returns: the bytes that the value takes.
local function walk(format, name, start, visit)
  local at, alignment, is_big, position = 1, 1, false, start
  while at <= #format do
    local option = sub(format, at, at)
    local digits = match(format, '^%d+', at + 1)
    at = at + 1
    if option == '<' or option == '>' then
      is_big = option == '>'
    elseif option == '!' then
      alignment = tonumber(digits or 8)
      at = at + #(digits or '')
      if frexp(alignment) ~= 0.5 then
        error('alignment ' .. alignment .. ' is not a power of 2', 0)
      end
    elseif option ~= ' ' then
      local size = SIZES[option] or fail(1, name, "invalid format option '" .. option .. "'")
      if digits and DIGITS_MAY_FOLLOW[option] then
        size = tonumber(digits)
        at = at + #digits
        if option ~= 'c' and size > INTEGER_BYTES_MAX then
          error('integral size ' .. size .. ' is larger than limit of ' .. INTEGER_BYTES_MAX, 0)
        end
      end
      local padding = option == 'c' and 0 or padding_of(position, size, alignment)
      position = position + padding + visit(option, size, padding, is_big, position + padding)
    end
  end
  return position
end

local function whole(value)
  return value < 0 and ceil(value) or floor(value)
end

local function number_bytes(option, size, value)
  if option == 'd' then
    return binary.double(value)
  elseif option == 'f' then
    return binary.float(value)
  end
  value = whole(value)
  return size > 8 and rep('\0', size - 8) .. binary.integer(value, 8) or binary.integer(value, size)
end

local function pack(format, ...)
  local pieces, arguments, taken = {}, {...}, 0
  walk(text_of(format, 1, 'pack'), 'pack', 0, function(option, size, padding, is_big)
    if padding > 0 then
      pieces[#pieces + 1] = rep('\0', padding)
    end
    local bytes
    if option == 'x' then
      bytes = '\0'
    else
      taken = taken + 1
      local value = arguments[taken]
      if option == 's' or option == 'c' then
        bytes = text_of(value, taken + 1, 'pack')
        if option == 's' then
          bytes = bytes .. '\0'
        elseif size > 0 then
          if #bytes < size then
            fail(taken + 2, 'pack', 'string too short')
          end
          bytes = sub(bytes, 1, size)
        end
      else
        value = tonumber(value) or fail(taken + 1, 'pack', 'number expected, got ' .. type(value))
        bytes = number_bytes(option, size, value)
        bytes = is_big and bytes or reverse(bytes)
      end
    end
    pieces[#pieces + 1] = bytes
    return #bytes
  end)
  return concat(pieces)
end

local function number_at(option, size, text)
  if option == 'd' then
    return binary.double_at(text, 1)
  elseif option == 'f' then
    return binary.float_at(text, 1)
  end
  local length = size > 8 and 8 or size
  local value, high, low = binary.integer_at(text, size - length + 1, length)
  if find(option, '%l') and size <= 8 then
    if size == 8 and high >= 2147483648 then
      return (high - 4294967296) * 4294967296 + low
    elseif size < 8 and value >= 256 ^ size / 2 then
      return value - 256 ^ size
    end
  end
  return value
end

local function read(format, text, first)
  text = text_of(text, 2, 'unpack')
  first = first == nil and 1 or tonumber(first) or fail(3, 'unpack', 'number expected, got ' .. type(first))
  if first < 1 then
    fail(3, 'unpack', 'offset must be 1 or greater')
  end
  if format ~= '' and first > #text + 1 then
    fail(2, 'unpack', 'data string too short')
  end
  local values, count = {}, 0
  local stop = walk(text_of(format, 1, 'unpack'), 'unpack', first - 1, function(option, size, _, is_big, position)
    if option == 'c' and size == 0 then
      size = type(values[count]) == 'number' and whole(values[count]) or error("format 'c0' needs a previous size", 0)
      count = count - 1
    elseif option == 's' then
      local last = find(text, '\0', position + 1, true) or error('unfinished string in data', 0)
      count = count + 1
      values[count] = sub(text, position + 1, last - 1)
      return last - position
    end
    if size < 0 or position + size > #text then
      fail(2, 'unpack', 'data string too short')
    end
    if option ~= 'x' then
      local bytes = sub(text, position + 1, position + size)
      count = count + 1
      values[count] = option == 'c' and bytes or number_at(option, size, is_big and bytes or reverse(bytes))
    end
    return size
  end)
  values[count + 1] = stop + 1
  return unpack(values, 1, count + 1)
end

local function size(format)
  return walk(text_of(format, 1, 'size'), 'size', 0, function(option, bytes)
    if option == 's' or (option == 'c' and bytes == 0) then
      fail(1, 'size', "option '" .. (option == 'c' and 'c0' or option) .. "' has no fixed size")
    end
    return bytes
  end)
end

-- One more than for struct.size, because of the C function in front.
local LEVEL_OF_SCRIPT = 4

function struct.pack(...)
  return settled(LEVEL_OF_SCRIPT, pcall(pack, ...))
end

function struct.unpack(...)
  return settled(LEVEL_OF_SCRIPT, pcall(read, ...))
end

function struct.size(...)
  return settled(3, pcall(size, ...))
end

struct.pack, struct.unpack = with_fast_paths(struct.pack, struct.unpack)

return struct
