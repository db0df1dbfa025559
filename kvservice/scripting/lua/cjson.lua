-- JSON as lua-cjson 2.1 reads and writes it; numbers have 14 digits, and what is no UTF-8 passes through.
--
-- Given: cjson.null; and a function that returns compiled versions of encode and decode for the common cases
-- (lua_codecs.h).
-- Returned: the library, and a function that takes back what its settings were set to.

local null, compiled_functions = ...
local error, type, next, rawget, select, pcall = error, type, next, rawget, select, pcall
local tostring, tonumber, setmetatable = tostring, tonumber, setmetatable
local byte, char, find, format, gsub, sub = string.byte, string.char, string.find, string.format, string.gsub, string.sub
local concat, floor, huge = table.concat, math.floor, math.huge

local cjson = {null = null, _NAME = 'cjson', _VERSION = '2.1.0'}

local compiled_encode, compiled_decode = compiled_functions(null)

local encode_depth_max, decode_depth_max, number_format
local sparse_converts, sparse_ratio, sparse_safe
local encodes_invalid_numbers, decodes_invalid_numbers, keeps_buffer, precision

local function reset()
  encode_depth_max, decode_depth_max = 1000, 1000
  precision, number_format = 14, '%.14g'
  sparse_converts, sparse_ratio, sparse_safe = false, 2, 10
  encodes_invalid_numbers, decodes_invalid_numbers, keeps_buffer = false, true, true
end
reset()

-- Writing ----------------------------------------------------------------------------------------------------------

local TO_ESCAPE = '[%z\1-\31"\\/\127]'
local ESCAPES = {
  ['"'] = '\\"', ['\\'] = '\\\\', ['/'] = '\\/', ['\8'] = '\\b', ['\9'] = '\\t', ['\10'] = '\\n', ['\12'] = '\\f',
  ['\13'] = '\\r', ['\127'] = '\\u007f',
}
for code = 0, 31 do
  ESCAPES[char(code)] = ESCAPES[char(code)] or format('\\u%04x', code)
end

local function quoted(text)
  if find(text, TO_ESCAPE) then
    text = gsub(text, TO_ESCAPE, ESCAPES)
  end
  return '"' .. text .. '"'
end

local function number_text(value)
  if value ~= value or value == huge or value == -huge then
    if encodes_invalid_numbers == 'null' then
      return 'null'
    elseif not encodes_invalid_numbers then
      error('Cannot serialise number: must not be NaN or Inf', 0)
    end
    return value ~= value and 'nan' or value > 0 and 'inf' or '-inf'
  end
  return format(number_format, value)
end

-- Returns the length of the array that a table is, or nil if it is an object.
local function array_length(values)
  local length, count = 0, 0
  for key in next, values do
    if type(key) ~= 'number' or key < 1 or floor(key) ~= key then
      return nil
    end
    count = count + 1
    if key > length then
      length = key
    end
  end
  if sparse_ratio > 0 and length > count * sparse_ratio and length > sparse_safe then
    if not sparse_converts then
      error('Cannot serialise table: excessively sparse array', 0)
    end
    return nil
  end
  return length > 0 and length or nil
end

local append

local function append_table(values, pieces, count, depth)
  depth = depth + 1
  if depth > encode_depth_max then
    error('Cannot serialise, excessive nesting (' .. depth .. ')', 0)
  end
  local length = array_length(values)
  if length then
    for position = 1, length do
      count = count + 1
      pieces[count] = position == 1 and '[' or ','
      count = append(rawget(values, position), pieces, count, depth)
    end
    pieces[count + 1] = ']'
    return count + 1
  end
  local separator = '{'
  for key, value in next, values do
    local kind = type(key)
    if kind == 'string' then
      pieces[count + 1], pieces[count + 2], pieces[count + 3] = separator, quoted(key), ':'
    elseif kind == 'number' then
      pieces[count + 1], pieces[count + 2], pieces[count + 3] = separator, '"' .. number_text(key), '":'
    else
      error('Cannot serialise ' .. kind .. ': table key must be a number or string', 0)
    end
    count = append(value, pieces, count + 3, depth)
    separator = ','
  end
  pieces[count + 1] = separator == '{' and '{}' or '}'
  return count + 1
end

function append(value, pieces, count, depth)
  local kind = type(value)
  if kind == 'string' then
    pieces[count + 1] = quoted(value)
  elseif kind == 'number' then
    pieces[count + 1] = number_text(value)
  elseif kind == 'table' then
    return append_table(value, pieces, count, depth)
  elseif kind == 'boolean' then
    pieces[count + 1] = value and 'true' or 'false'
  elseif value == nil or value == null then
    pieces[count + 1] = 'null'
  else
    error('Cannot serialise ' .. kind .. ': type not supported', 0)
  end
  return count + 1
end

function cjson.encode(...)
  if select('#', ...) ~= 1 then
    error("bad argument #1 to 'encode' (expected 1 argument)", 2)
  end
  local encoded = encode_depth_max == 1000 and precision == 14 and compiled_encode(...)
  if encoded then
    return encoded
  end
  local pieces = {}
  local ok, problem = pcall(append, (...), pieces, 0, 0)
  if not ok then
    error(problem, 2)
  end
  return concat(pieces)
end

-- Reading ----------------------------------------------------------------------------------------------------------

-- The text that is read, where the next token begins, and how deep the value there is.
local text, at, depth

local TOKENS = {
  ['{'] = 'T_OBJ_BEGIN', ['}'] = 'T_OBJ_END', ['['] = 'T_ARR_BEGIN', [']'] = 'T_ARR_END', [','] = 'T_COMMA',
  [':'] = 'T_COLON', ['"'] = 'T_STRING', [''] = 'T_END', ['\0'] = 'T_END',
}
local WORDS = {t = {'true', true}, f = {'false', false}, n = {'null', null}}

local function fail(expected, found, position)
  error('Expected ' .. expected .. ' but found ' .. found .. ' at character ' .. position, 0)
end

local function skip_blanks()
  at = find(text, '[^ \t\n\r]', at) or #text + 1
end

local function number_at(position)
  local last = select(2, find(text, '^[-+]?0[xX]%x+', position))
  if not last then
    last = select(2, find(text, '^[-+]?%d+%.?%d*', position))
    last = last and (select(2, find(text, '^[eE][-+]?%d+', last + 1)) or last)
  end
  if last then
    return tonumber(sub(text, position, last)) or tonumber((sub(text, position, last):gsub('^%+', ''))), last
  end
  local word = sub(text, position, position + 8):lower()
  local sign, name = word:match('^([-+]?)(%a+)')
  for _, each in next, {'infinity', 'inf', 'nan'} do
    if name and sub(name, 1, #each) == each then
      local value = each == 'nan' and 0 / 0 or huge
      if each == 'nan' and sign ~= '-' then
        value = -value
      elseif sign == '-' then
        value = -value
      end
      return value, position + #sign + #each - 1
    end
  end
end

local SHORT_ESCAPES = {
  ['"'] = '"', ['\\'] = '\\', ['/'] = '/', b = '\8', f = '\12', n = '\10', r = '\13', t = '\9',
}

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xC0 + floor(code / 0x40), 0x80 + code % 0x40)
  elseif code < 0x10000 then
    return char(0xE0 + floor(code / 0x1000), 0x80 + floor(code / 0x40) % 0x40, 0x80 + code % 0x40)
  end
  return char(0xF0 + floor(code / 0x40000), 0x80 + floor(code / 0x1000) % 0x40, 0x80 + floor(code / 0x40) % 0x40,
    0x80 + code % 0x40)
end

-- Returns the characters of an escape, and where it ends.
local function escaped(position, expected)
  local short = SHORT_ESCAPES[sub(text, position + 1, position + 1)]
  if short then
    return short, position + 1
  end
  local digits = text:match('^u(%x%x%x%x)', position + 1)
  if not digits then
    fail(expected, sub(text, position + 1, position + 1) == 'u' and 'invalid unicode escape code' or 'invalid escape code',
      position)
  end
  local code = tonumber(digits, 16)
  if code >= 0xDC00 and code < 0xE000 then
    fail(expected, 'invalid unicode escape code', position)
  elseif code >= 0xD800 and code < 0xDC00 then
    local low = tonumber(text:match('^\\u(%x%x%x%x)', position + 6) or '0', 16)
    if low < 0xDC00 or low >= 0xE000 then
      fail(expected, 'invalid unicode escape code', position)
    end
    return utf8(0x10000 + (code - 0xD800) * 0x400 + low - 0xDC00), position + 11
  end
  return utf8(code), position + 5
end

local function read_string(expected)
  local start = at + 1
  local stop = find(text, '["\\%z]', start)
  if stop and byte(text, stop) == 34 then
    at = stop + 1
    return sub(text, start, stop - 1)
  end
  local pieces = {}
  while stop and byte(text, stop) == 92 do
    pieces[#pieces + 1] = sub(text, start, stop - 1)
    pieces[#pieces + 1], start = escaped(stop, expected)
    start = start + 1
    stop = find(text, '["\\%z]', start)
  end
  if not stop or byte(text, stop) == 0 then
    fail(expected, 'unexpected end of string', stop or #text + 1)
  end
  pieces[#pieces + 1] = sub(text, start, stop - 1)
  at = stop + 1
  return concat(pieces)
end

-- What stands where something else was expected.
local function fail_here(expected)
  skip_blanks()
  local first = sub(text, at, at)
  local found = TOKENS[first]
  local position = at
  if found == 'T_STRING' then
    read_string(expected)  -- which may have an error of its own
  end
  if not found then
    local word = WORDS[first]
    if word and sub(text, at, at + #word[1] - 1) == word[1] then
      found = first == 'n' and 'T_NULL' or 'T_BOOLEAN'
    else
      found = number_at(at) and 'T_NUMBER' or find(first, '[-%d]') and 'invalid number' or 'invalid token'
    end
  end
  fail(expected, found, position)
end

local read_value

local function descend()
  depth = depth + 1
  if depth > decode_depth_max then
    error('Found too many nested data structures (' .. depth .. ') at character ' .. at, 0)
  end
  at = at + 1
  skip_blanks()
end

local function read_object()
  local values = {}
  descend()
  if byte(text, at) ~= 125 then
    while true do
      if byte(text, at) ~= 34 then
        fail_here('object key string')
      end
      local key = read_string('object key string')
      if byte(text, at) ~= 58 then
        skip_blanks()
        if byte(text, at) ~= 58 then
          fail_here('colon')
        end
      end
      at = at + 1
      values[key] = read_value()
      local after = byte(text, at)
      if after ~= 44 and after ~= 125 then
        skip_blanks()
        after = byte(text, at)
      end
      if after == 125 then
        break
      elseif after ~= 44 then
        fail_here('comma or object end')
      end
      at = at + 1
      skip_blanks()
    end
  end
  at = at + 1
  depth = depth - 1
  return values
end

local function read_array()
  local values, count = {}, 0
  descend()
  if byte(text, at) ~= 93 then
    while true do
      count = count + 1
      values[count] = read_value()
      local after = byte(text, at)
      if after ~= 44 and after ~= 93 then
        skip_blanks()
        after = byte(text, at)
      end
      if after == 93 then
        break
      elseif after ~= 44 then
        fail_here('comma or array end')
      end
      at = at + 1
    end
  end
  at = at + 1
  depth = depth - 1
  return values
end

function read_value()
  local first = byte(text, at)
  if first == 32 or first == 10 or first == 13 or first == 9 then
    skip_blanks()
    first = byte(text, at)
  end
  if first == 34 then
    return read_string('value')
  elseif first == 123 then
    return read_object()
  elseif first == 91 then
    return read_array()
  end
  local word = first and WORDS[char(first)]
  if word and sub(text, at, at + #word[1] - 1) == word[1] then
    at = at + #word[1]
    return word[2]
  end
  local value, last = number_at(at)
  if not value then
    fail_here('value')
  elseif not decodes_invalid_numbers and not find(sub(text, at, last), '^-?%d+%.?%d*[eE]?[-+]?%d*$') then
    fail('value', 'invalid number', at)
  end
  at = last + 1
  return value
end

local function read_all()
  local value = read_value()
  skip_blanks()
  local rest = byte(text, at)
  if rest and rest ~= 0 then
    fail_here('the end')
  end
  return value
end

function cjson.decode(...)
  local source = ...
  if select('#', ...) ~= 1 then
    error("bad argument #1 to 'decode' (expected 1 argument)", 2)
  elseif type(source) ~= 'string' and type(source) ~= 'number' then
    error("bad argument #1 to 'decode' (string expected, got " .. type(source) .. ')', 2)
  end
  if decode_depth_max == 1000 and decodes_invalid_numbers then
    local decoded = compiled_decode(source)
    if decoded ~= nil then
      return decoded
    end
  end
  text, at, depth = tostring(source), 1, 0
  if byte(text, 1) == 0 or byte(text, 2) == 0 then
    error('JSON parser does not support UTF-16 or UTF-32', 2)
  end
  local ok, value = pcall(read_all)
  text = ''
  if not ok then
    error(value, 2)
  end
  return value
end

-- Settings: each returns what is set, and sets what it is given --------------------------------------------------------

-- sandbox.lua calls the functions below for the script, so that its line is four levels up.
local function integer(value, position, name, least, most)
  local number = tonumber(value)
  if not number then
    error('bad argument #' .. position .. " to '" .. name .. "' (number expected, got " .. type(value) .. ')', 4)
  elseif number < least or number > most then
    error('bad argument #' .. position .. " to '" .. name .. "' (expected integer between " .. least .. ' and ' .. most
      .. ')', 4)
  end
  return floor(number)
end

function cjson.encode_max_depth(value)
  if value ~= nil then
    encode_depth_max = integer(value, 1, 'encode_max_depth', 1, 2147483647)
  end
  return encode_depth_max
end

function cjson.decode_max_depth(value)
  if value ~= nil then
    decode_depth_max = integer(value, 1, 'decode_max_depth', 1, 2147483647)
  end
  return decode_depth_max
end

function cjson.encode_number_precision(value)
  if value ~= nil then
    precision = integer(value, 1, 'encode_number_precision', 1, 14)
    number_format = '%.' .. precision .. 'g'
  end
  return precision
end

function cjson.encode_sparse_array(convert, ratio, safe)
  if convert ~= nil then
    sparse_converts = convert and true
  end
  if ratio ~= nil then
    sparse_ratio = integer(ratio, 2, 'encode_sparse_array', 0, 2147483647)
  end
  if safe ~= nil then
    sparse_safe = integer(safe, 3, 'encode_sparse_array', 0, 2147483647)
  end
  return sparse_converts, sparse_ratio, sparse_safe
end

function cjson.encode_invalid_numbers(value)
  if value ~= nil then
    encodes_invalid_numbers = value
  end
  return encodes_invalid_numbers
end

function cjson.decode_invalid_numbers(value)
  if value ~= nil then
    decodes_invalid_numbers = value and true
  end
  return decodes_invalid_numbers
end

function cjson.encode_keep_buffer(value)
  if value ~= nil then
    keeps_buffer = value and true
  end
  return keeps_buffer
end

return cjson, reset
