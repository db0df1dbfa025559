-- Makes scripts pause and stop under lupa. The compiled counterparts are lua_limits.h and lua_library.h.
--
-- A count hook polls Python, which may pause, and raises an error once the script is stopped. Everything that catches
-- errors polls too, and so raises it again. Library functions that could run for long without the hook are replaced.
-- Given: the table `host` to fill, Python's poll function, and the memory limit.
-- Returned: the helpers that the other lupa_*.lua files use.

local host, poll, memory_bytes_max = ...

local error, type, select, tonumber, rawget, rawset, gcinfo = error, type, select, tonumber, rawget, rawset, gcinfo
local raw_pcall, loadstring, getinfo, sethook, match = pcall, loadstring, debug.getinfo, debug.sethook, string.match
local floor, ceil, min, clock = math.floor, math.ceil, math.min, os.clock
local create, resume, rep = coroutine.create, coroutine.resume, string.rep
local insert, remove, sort = table.insert, table.remove, table.sort

local OWN = getinfo(1, 'S').source
local NO_MEMORY = 'not enough memory'
-- Lua's own table.insert and table.remove may move this many elements.
local MOVES_MAX = 10000
local LATE_SECONDS = 0.004

local function check(problem)
  if not poll(problem == NO_MEMORY) then
    error('the script is stopped', 0)
  end
end

-- One instruction can take time in proportion to the memory in use. So the interval shrinks as that memory grows, and
-- whenever the hook comes late. The last instructions of the hook itself count too.
local interval_max, hooked_at = 1000, clock()

local function hook_interval()
  return min(interval_max, 8 + floor(524288 / gcinfo()))
end

local function hook()
  interval_max = clock() - hooked_at > LATE_SECONDS and 8 or min(2 * interval_max, 1000)
  check()
  hooked_at = clock()
  sethook(hook, '', hook_interval())
end

-- Errors as Lua's own functions raise them. The replaced function must not have made a tail call. ---------------------

local function caller_level()
  local level = 3
  local frame = getinfo(level, 'S')
  while frame and (frame.source == OWN or frame.what == 'tail') do
    level = level + 1
    frame = getinfo(level, 'S')
  end
  return level - 1
end

local function fail(problem)
  error(problem, caller_level())
end

local function bad_argument(position, reason)
  local called = getinfo(caller_level() - 1, 'n')
  if called.namewhat == 'method' then
    position = position - 1
  end
  if position == 0 then
    fail("calling '" .. called.name .. "' on bad self")
  end
  fail('bad argument #' .. position .. " to '" .. (called.name or '?') .. "' (" .. reason .. ')')
end

local function relayed(ok, ...)
  if ok then
    return ...
  end
  check((...))
  local position, reason = match((...), "^bad argument #(%d+) to '%?' %((.*)%)$")
  if position then
    bad_argument(tonumber(position), reason)
  end
  fail((...))
end

local function same(...)
  return ...
end

-- Calls one of Lua's functions, which calls nothing back. Use it as `return same(builtin(f, ...))`.
local function builtin(...)
  return relayed(raw_pcall(...))
end

-- Returns what C makes of a number when it needs an int; nil for what is no number.
local function integer(value)
  value = tonumber(value)
  if value and not (value > -2 ^ 63 and value < 2 ^ 63) then
    return 0
  end
  return value and ((value < 0 and ceil(value) or floor(value)) % 2 ^ 32 + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

-- Catching errors -----------------------------------------------------------------------------------------------------

local function checked(ok, ...)
  if not ok then
    check((...))
  end
  return ok, ...
end

local function checked_pcall(...)
  return checked(raw_pcall(...))
end
pcall = checked_pcall

local function handled(handler, ok, ...)
  if ok then
    return ok, ...
  end
  local problem = ...
  -- Lua passes a handler's own error to the handler again, until the C stack is full.
  for _ = 1, type(handler) == 'function' and 200 or 0 do
    ok, problem = checked_pcall(handler, problem)
    if ok then
      return false, problem
    end
  end
  return false, 'error in error handling'
end

-- Lua would call the handler for an error of the hook too, with hooks switched off. So it is called afterwards.
function host.xpcall(...)
  local body, handler = ...
  if select('#', ...) < 2 then
    bad_argument(2, 'value expected')
  end
  return handled(handler, checked_pcall(body))
end

function host.loadstring(text, name)
  local compiled, problem = loadstring(text, name)
  check(problem)
  return compiled, problem
end

-- Coroutines ----------------------------------------------------------------------------------------------------------

local function resumed(thread, ...)
  -- Many arguments may double the coroutine's stack, and Lua ends the process if that allocation fails.
  check(select('#', ...) > 10 and gcinfo() * 1024 * 3 > memory_bytes_max and NO_MEMORY)
  sethook(thread, hook, '', hook_interval())
  return checked(resume(thread, ...))
end

local function unwrapped(ok, ...)
  if not ok then
    fail((...))
  end
  return ...
end

host.coroutine = {}

function host.coroutine.resume(...)
  if type((...)) ~= 'thread' then
    bad_argument(1, 'coroutine expected')
  end
  return resumed(...)
end

function host.coroutine.wrap(...)
  local thread = builtin(create, ...)
  return function(...)
    return unwrapped(resumed(thread, ...))
  end
end

-- Strings and tables --------------------------------------------------------------------------------------------------

host.string, host.table, host.read_only = {}, {}, {}

function host.string.rep(...)
  local text, count = ...
  if text == '' and tonumber(count) then
    return text
  end
  return same(builtin(rep, ...))
end

function host.table.insert(...)
  local values, position, value = ...
  if host.read_only[values] then
    error('Attempt to modify a readonly table', 0)
  end
  position = select('#', ...) == 3 and type(values) == 'table' and integer(position)
  if not position or #values - position < MOVES_MAX then
    return same(builtin(insert, ...))
  end
  for at = #values, position, -1 do
    rawset(values, at + 1, rawget(values, at))
  end
  rawset(values, position, value)
end

function host.table.remove(...)
  local values, position = ...
  position = type(values) == 'table' and integer(position)
  if not position or position < 1 or #values - position < MOVES_MAX then
    return same(builtin(remove, ...))
  end
  local removed, last = rawget(values, position), #values
  for at = position, last - 1 do
    rawset(values, at, rawget(values, at + 1))
  end
  rawset(values, last, nil)
  return removed
end

local function is_less(left, right)
  return left < right
end

-- The hook does not see a C function that another one calls.
local function counted(callback)
  if getinfo(callback, 'S').what ~= 'C' then
    return callback
  end
  return function(first, second)
    return (callback(first, second))
  end
end

function host.table.sort(...)
  local values, order = ...
  if type(values) ~= 'table' or (order ~= nil and type(order) ~= 'function') then
    return same(builtin(sort, ...))
  end
  local ok, problem = checked_pcall(sort, values, order and counted(order) or is_less)
  if problem == 'invalid order function for sorting' then
    fail(problem)
  elseif not ok then
    error(type(problem) == 'string' and match(problem, '^redan:%d+: (.*)') or problem, 0)
  end
end

for name, visit in next, {foreach = table.foreach, foreachi = table.foreachi} do
  host.table[name] = function(...)
    local values, callback = ...
    if type(values) ~= 'table' or type(callback) ~= 'function' then
      return same(builtin(visit, ...))
    end
    return visit(values, counted(callback))
  end
end

sethook(hook, '', hook_interval())

return {check = check, fail = fail, builtin = builtin, same = same, integer = integer}
