-- Connects sandbox.lua to Python under lupa. The compiled counterpart is lua_host.h.
--
-- Given: the sources of the Lua files, the three callbacks of lupa_host.py, and the memory limit.
-- Returned: the function that calls an entry of the sandbox, and Lua's unpack.

local sources, call_service, add_arguments, poll, memory_bytes_max = ...

local error, type, select, next, rawget, unpack = error, type, select, next, rawget, unpack

local NO_MEMORY = 'not enough memory'
local DEPTH_MAX = 350
local VALUE_BYTES = 40
-- lupa needs room on the stack besides the arguments, of which a script can have nearly 8,000.
local ARGUMENTS_AT_ONCE = 4000

local function run_file(name, ...)
  return assert(loadstring(sources[name], '=redan'))(...)
end

local host = {}
local helpers = run_file('lupa_limits', host, poll, memory_bytes_max)
local check = helpers.check
run_file('lupa_patterns', host, helpers)

-- Calls to Python -----------------------------------------------------------------------------------------------------

local protocol = 2

function host.set_protocol(version)
  protocol = version
end

-- Returns the reply, and whether it is an error.
local function call_python(name, version, ...)
  local arguments, size, is_valid = {...}, 0, true
  for position = 1, select('#', ...) do
    local kind = type(arguments[position])
    size = size + (kind == 'string' and #arguments[position] or 0)
    is_valid = is_valid and (kind == 'string' or kind == 'number')
  end
  if size > memory_bytes_max then
    check(NO_MEMORY)
  end
  local value, kind
  if is_valid then
    local first = 1
    while #arguments - first >= ARGUMENTS_AT_ONCE do
      add_arguments(unpack(arguments, first, first + ARGUMENTS_AT_ONCE - 1))
      first = first + ARGUMENTS_AT_ONCE
    end
    value, kind = call_service(name, version, unpack(arguments, first))
  else
    -- lupa would allocate, unprotected, to pass a table.
    value, kind = call_service(name, version, false)
  end
  if kind == 'stopped' then
    check()
  elseif kind == 'error' then
    return {err = value, ignore_error_stats_update = true}, true
  end
  return value
end

function host.call(...)
  local value, is_error = call_python('call', protocol, ...)
  if is_error then
    error(value, 0)
  end
  return value
end

function host.pcall(...)
  return (call_python('call', protocol, ...))
end

for _, name in next, {'log', 'digest', 'adjust', 'clock'} do
  host[name] = function(...)
    return (call_python(name, 2, ...))
  end
end

-- Replies -------------------------------------------------------------------------------------------------------------

-- Each value takes two places of `parts`: its kind, and its content or its length. values.py reads them.
local add

-- Lua stores a string or a table once however often a reply has it, and Python each time.
local reply_bytes_left

local function take_bytes(size)
  reply_bytes_left = reply_bytes_left - size
  if reply_bytes_left < 0 then
    check(NO_MEMORY)
  end
end

local function add_pairs(kind, values, parts, count, depth, with_values)
  local at, size = count, 0
  count = count + 2
  for key, value in next, values do
    size = size + 1
    count = add(key, parts, count, depth + 1)
    if with_values then
      count = add(value, parts, count, depth + 1)
    end
  end
  parts[at + 1], parts[at + 2] = kind, size
  return count
end

local function add_table(value, parts, count, depth)
  local kind, content
  if type(rawget(value, 'err')) == 'string' then
    kind, content = 'error', rawget(value, 'err')
  elseif type(rawget(value, 'ok')) == 'string' then
    kind, content = 'status', rawget(value, 'ok')
  elseif type(rawget(value, 'double')) == 'number' then
    kind, content = 'double', rawget(value, 'double')
    -- lupa would pass a negative zero as the integer 0.
    content = content == 0 and 1 / content < 0 and '-0' or content
  elseif type(rawget(value, 'big_number')) == 'string' then
    kind, content = 'value', rawget(value, 'big_number')
  end
  if not kind then
    local text = rawget(value, 'verbatim_string')
    if type(text) == 'table' and type(rawget(text, 'format')) == 'string'
        and type(rawget(text, 'string')) == 'string' then
      kind, content = 'verbatim', rawget(text, 'string')
    end
  end
  take_bytes(VALUE_BYTES + (type(content) == 'string' and #content or 0))
  if kind then
    parts[count + 1], parts[count + 2] = kind, content
    return count + 2
  end
  if depth > DEPTH_MAX then
    parts[count + 1], parts[count + 2] = 'error', 'ERR reached lua stack limit'
    return count + 2
  end
  if type(rawget(value, 'map')) == 'table' then
    return add_pairs('map', rawget(value, 'map'), parts, count, depth, true)
  end
  if type(rawget(value, 'set')) == 'table' then
    return add_pairs('set', rawget(value, 'set'), parts, count, depth, false)
  end
  local at, size = count, 0
  count = count + 2
  while true do
    local element = rawget(value, size + 1)
    if element == nil then
      break
    end
    size = size + 1
    count = add(element, parts, count, depth + 1)
  end
  parts[at + 1], parts[at + 2] = 'array', size
  return count
end

function add(value, parts, count, depth)
  local kind = type(value)
  take_bytes(VALUE_BYTES + (kind == 'string' and #value or 0))
  if kind == 'table' then
    return add_table(value, parts, count, depth)
  end
  if kind == 'boolean' and protocol == 2 then
    value = value and 1 or nil
  elseif kind ~= 'string' and kind ~= 'number' and kind ~= 'boolean' then
    value = nil
  end
  if value == nil then
    parts[count + 1], parts[count + 2] = 'null', 0
  else
    parts[count + 1], parts[count + 2] = 'value', value
  end
  return count + 2
end

-- Running -------------------------------------------------------------------------------------------------------------

local entries = run_file('sandbox', sources, host)

local function enter(entry, ...)
  protocol, reply_bytes_left = 2, memory_bytes_max
  local ok, value = entries[entry](...)
  -- Lua calls no error handler when memory runs out, so that failure has no line.
  check(not ok and #value == 1 and value[1] == 'ERR ' .. NO_MEMORY and NO_MEMORY)
  local parts = {}
  local count = add(value, parts, 0, 1)
  check()
  return ok, parts, count
end

return enter, unpack
