-- The environment of scripts and functions: what they can use, and how they are compiled and run.
--
-- Guarantees: a script reaches no file, process, module, bytecode or Python object, and leaves nothing behind for the
-- next one, except in its library's variables. Tables that all scripts share are behind empty read-only proxies.
-- Leaves to the host (lua_host.h): the limits of time and memory, and converting values.
-- Given: the sources of the Lua files by name, with the Redis version under `version`; and `host`: the calls to Python,
-- and replacements for those of Lua's functions that the limits would not reach.
-- Returned: the entries that engine.py calls. Each takes the number of a compiled source, a text, a seed, keys and
-- arguments. It returns true and a result, or false and {message, chunk name, line}.

local sources, host = ...

local error, type, select, pcall, xpcall, next, rawget, rawset = error, type, select, pcall, xpcall, next, rawget, rawset
local tostring, tonumber, unpack, setfenv, dump = tostring, tonumber, unpack, setfenv, string.dump
local setmetatable, getmetatable, collectgarbage, abs = setmetatable, getmetatable, collectgarbage, math.abs
local getinfo, floor, match, find, sub, concat = debug.getinfo, math.floor, string.match, string.find, string.sub, table.concat
local getupvalue, raw_metatable, rawequal = debug.getupvalue, debug.getmetatable, rawequal

local OWN = getinfo(1, 'S').source
local READONLY = 'Attempt to modify a readonly table'
local TOO_MANY_PARAMETERS = 'a function of the script has too many parameters'
-- The arguments and results of a C function together.
local VALUES_MAX = 8000
-- Lua's lexer counts in 32 bits (CVE-2025-46819).
local SOURCE_BYTES_MAX = 2 ^ 29
local INT_MAX = 2 ^ 31 - 1

local function run_file(name, ...)
  return assert(loadstring(sources[name], OWN))(...)
end

local binary = run_file('binary')
local cmsgpack = run_file('cmsgpack', binary, host.msgpack_pack, host.msgpack_unpack)
local struct, bit = run_file('struct', binary, host.struct_functions), host.bit
local version = sources.version

-- cjson.new runs this file again, when the real globals are gone.
local open_cjson = setfenv(assert(loadstring(sources.cjson, OWN)), {
  error = error, type = type, next = next, rawget = rawget, select = select, pcall = pcall, tostring = tostring,
  tonumber = tonumber, setmetatable = setmetatable, string = string, table = table, math = math,
})
sources = nil

-- An error in the script's line; `level` says how many functions of ours are between, 1 unless told.
local function type_error(position, name, expected, value, level)
  local text = 'bad argument #' .. position .. " to '" .. name .. "' (" .. expected .. ' expected, got ' .. type(value) .. ')'
  error(text, 2 + (level or 1))
end

-- Shared tables ----------------------------------------------------------------------------------------------------

local contents_of = {}
-- rawset and table.insert ignore metatables, so they look a table up here.
local read_only = host.read_only

local function refuse_write()
  error(READONLY, 2)
end

-- What getmetatable shows of a proxy.
local shown_metatable = setmetatable({}, {__newindex = refuse_write, __metatable = false})
read_only[shown_metatable] = true

local function shared(contents, on_missing)
  local proxy = {}
  contents_of[proxy], read_only[proxy] = contents, true
  if on_missing then
    setmetatable(contents, {__index = on_missing})
  end
  return setmetatable(proxy, {__index = contents, __newindex = refuse_write, __metatable = shown_metatable})
end

local function missing_global(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- Lua's own functions ----------------------------------------------------------------------------------------------

local function chosen(library, names, replacements)
  local contents = {}
  for name in names:gmatch('%S+') do
    contents[name] = replacements and replacements[name] or library[name]
  end
  return contents
end

local builtins = chosen(_G, '_VERSION assert error getmetatable ipairs next rawequal select tonumber tostring type xpcall')

function builtins.pairs(values)
  if type(values) ~= 'table' then
    type_error(1, 'pairs', 'table', values)
  end
  local contents = contents_of[values]
  if contents then
    values = {}
    for name, value in next, contents do
      values[name] = value
    end
  end
  return next, values, nil
end

function builtins.rawget(values, key)
  if type(values) ~= 'table' then
    type_error(1, 'rawget', 'table', values)
  end
  return rawget(contents_of[values] or values, key)
end

function builtins.rawset(values, key, value)
  if type(values) ~= 'table' then
    type_error(1, 'rawset', 'table', values)
  end
  if read_only[values] then
    error(READONLY, 0)
  end
  if key == nil or key ~= key then
    error(key == nil and 'table index is nil' or 'table index is NaN', 0)
  end
  return rawset(values, key, value)
end

function builtins.setmetatable(values, metatable)
  if type(values) ~= 'table' then
    type_error(1, 'setmetatable', 'table', values)
  end
  if metatable ~= nil and type(metatable) ~= 'table' then
    error("bad argument #2 to 'setmetatable' (nil or table expected)", 2)
  end
  if contents_of[values] then
    error(READONLY, 0)
  end
  local present = getmetatable(values)
  if type(present) ~= 'nil' and (type(present) ~= 'table' or rawget(present, '__metatable') ~= nil) then
    error('cannot change a protected metatable', 2)
  end
  return setmetatable(values, metatable)
end

-- Lua's own computes the length of the range in 32 bits, which can overflow (CVE-2025-46817).
function builtins.unpack(values, first, last)
  if type(values) ~= 'table' then
    type_error(1, 'unpack', 'table', values)
  end
  if first == nil and last == nil and #values < VALUES_MAX then
    return unpack(values)
  end
  local from = first == nil and 1 or tonumber(first) or type_error(2, 'unpack', 'number', first)
  local to = last == nil and #values or tonumber(last) or type_error(3, 'unpack', 'number', last)
  local room = VALUES_MAX - (last == nil and 2 or 3)
  if not (to - from < room and abs(from) <= INT_MAX and abs(to) <= INT_MAX) then
    error('too many results to unpack', 2)
  elseif last == nil then
    return unpack(values, from)
  end
  return unpack(values, from, to)
end

-- An error of Redis is a table; scripts that are older than that look for its text.
local function text_of_error(ok, ...)
  if not ok then
    local problem = ...
    if type(problem) == 'table' then
      local text = rawget(problem, 'err')
      if type(text) == 'string' then
        return false, text
      end
    end
  end
  return ok, ...
end

function builtins.pcall(...)
  if select('#', ...) == 0 then
    error("bad argument #1 to 'pcall' (value expected)", 2)
  end
  return text_of_error(pcall(...))
end

function builtins.collectgarbage(option, argument)
  option = option or 'collect'
  if type(option) ~= 'string' and type(option) ~= 'number' then
    type_error(1, 'collectgarbage', 'string', option)
  end
  if option == 'count' or option == 'collect' or option == 'step' then
    return collectgarbage(option, argument)
  end
  if option == 'stop' or option == 'restart' or option == 'setpause' or option == 'setstepmul' then
    return 0
  end
  error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
end

function builtins.gcinfo()
  return floor(collectgarbage('count'))
end

-- What this returns can only be read: load_text refuses it. Our own functions are C functions in Redis.
local function dump_function(...)
  local value = ...
  if select('#', ...) == 0 then
    error("bad argument #1 to 'dump' (function expected, got no value)", 2)
  elseif type(value) ~= 'function' then
    type_error(1, 'dump', 'function', value)
  end
  local origin = getinfo(value, 'S')
  if origin.what == 'C' or origin.source == OWN then
    error('unable to dump given function', 2)
  end
  return dump(value)
end

-- The only place where a script's text is compiled. The only bytecode that is loaded is what Lua has just made of
-- that text, adjusted by bytecode.py.
local function load_text(text, name, environment)
  if sub(text, 1, 1) == '\27' then
    return nil, 'attempt to load chunk with wrong mode'
  elseif #text > SOURCE_BYTES_MAX then
    return nil, 'chunk is too long'
  end
  -- The parser does not protect the chunk's name from the collector (CVE-2025-49844). This variable does, as it holds
  -- exactly the string that the parser will use.
  name = match(name, '^%Z*')
  local compiled, problem = host.loadstring(text, name)
  if compiled then
    local code = host.adjust(dump(compiled))
    if not code then
      return nil, TOO_MANY_PARAMETERS
    end
    compiled, problem = host.loadstring(code, name)
  end
  if not compiled then
    return nil, problem
  end
  return setfenv(compiled, environment)
end

local function add_loaders(globals, environment)
  function globals.loadstring(text, name)
    if type(text) ~= 'string' and type(text) ~= 'number' then
      type_error(1, 'loadstring', 'string', text)
    end
    return load_text(tostring(text), tostring(name or text), environment)
  end
  function globals.load(read, name)
    if type(read) ~= 'function' then
      type_error(1, 'load', 'function', read)
    end
    local pieces = {}
    while true do
      local piece = read()
      if piece == nil or piece == '' then
        break
      end
      if type(piece) ~= 'string' then
        return nil, 'reader function must return a string'
      end
      pieces[#pieces + 1] = piece
    end
    return load_text(concat(pieces), tostring(name or '=(load)'), environment)
  end
end

-- math.random, as Redis has it: 48 bits, alike on every machine --------------------------------------------------------

local chance = 0

local function next_chance()
  local high, low = floor(chance / 16777216), chance % 16777216
  chance = ((high * 15525485 + low * 1502) % 16777216 * 16777216 + low * 15525485 + 11) % 281474976710656
  return floor(chance / 131072) % 2147483647 / 2147483647
end

local function whole(value, position, name)
  local number = tonumber(value)
  if not number then
    type_error(position, name, 'number', value, 2)
  end
  return number < 0 and -floor(-number) or floor(number)
end

local mathematics = chosen(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10
  max min mod modf pi pow rad sin sinh sqrt tan tanh]])

function mathematics.randomseed(seed)
  chance = whole(seed, 1, 'randomseed') % 4294967296 * 65536 + 13070
end

function mathematics.random(...)
  local count = select('#', ...)
  local first, last = ...
  local value = next_chance()
  if count == 0 then
    return value
  end
  if count == 1 then
    first, last = 1, whole(first, 1, 'random')
  elseif count == 2 then
    first, last = whole(first, 1, 'random'), whole(last, 2, 'random')
  else
    error('wrong number of arguments', 2)
  end
  if first > last then
    error('bad argument #' .. count .. " to 'random' (interval is empty)", 2)
  end
  return floor(value * (last - first + 1)) + first
end

-- redis.* ----------------------------------------------------------------------------------------------------------

local is_cjson_set = false

local function raise(text)
  error({err = 'ERR ' .. text}, 0)
end

local major, minor, patch = match(version, '(%d+)%.(%d+)%.(%d+)')

-- What exists while a library loads, too.
local constants = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch,
}

-- pairs() lists the fields of Redis only, so these are found through __index. The version is that of the first Valkey.
local OF_VALKEY = {SERVER_NAME = 'redan', VALKEY_VERSION = '7.2.5', VALKEY_VERSION_NUM = 0x00070205}

local function joined(own, others)
  for name, value in next, others do
    own[name] = value
  end
  return own
end

local REPLICATION_FLAGS = {REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3}
local redis = joined(joined({}, constants), REPLICATION_FLAGS)

redis.call, redis.pcall = host.call, host.pcall

function redis.status_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then
    return {err = 'ERR wrong number or type of arguments'}
  end
  return {ok = text}
end

function redis.error_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then
    return {err = 'ERR wrong number or type of arguments'}
  end
  if sub(text, 1, 1) == '-' then
    text = sub(text, 2)
  end
  if not find(text, ' ', 1, true) then
    text = 'ERR ' .. text
  end
  return {err = (text:gsub('[\r\n]+$', ''))}
end

function redis.sha1hex(...)
  if select('#', ...) ~= 1 then
    raise('wrong number of arguments')
  end
  local text = ...
  return (host.digest((type(text) == 'string' or type(text) == 'number') and tostring(text) or ''))
end

function redis.log(...)
  local count, level = select('#', ...), tonumber((...))
  if count < 2 then
    raise('redis.log() requires two arguments or more.')
  elseif not level then
    raise('First argument must be a number (log level).')
  elseif not (level >= 0 and level <= 3) then
    raise('Invalid debug level.')
  end
  local words = {}
  for position = 2, count do
    local word = select(position, ...)
    if type(word) == 'string' or type(word) == 'number' then
      words[#words + 1] = word
    end
  end
  host.log(floor(level), concat(words, ' '))
end

function redis.setresp(...)
  local version = ...
  if select('#', ...) ~= 1 then
    raise('redis.setresp() requires one argument.')
  elseif version ~= 2 and version ~= 3 then
    raise('RESP version must be 2 or 3.')
  end
  host.set_protocol(version)
end

function redis.set_repl(...)
  local parts = tonumber((...)) or 0
  if select('#', ...) ~= 1 then
    raise('redis.set_repl() requires one argument.')
  elseif not (parts > -1 and parts < 4) then
    raise('Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.')
  end
end

function redis.acl_check_cmd(...)
  if select('#', ...) == 0 then
    raise('Please specify at least one argument for this redis lib call')
  end
  local value = host.pcall('REDAN.MAY', ...)
  if type(value) == 'table' then
    raise('Invalid command passed to redis.acl_check_cmd()')
  end
  return value == 1
end

-- Functions have the calls above; scripts have these too.
local redis_of_scripts = joined({}, redis)
function redis_of_scripts.replicate_commands()
  return true
end
function redis_of_scripts.breakpoint()
  return false
end
function redis_of_scripts.debug()
end

-- Globals ----------------------------------------------------------------------------------------------------------

-- Null is a value that equals itself only and shows as Redis's null pointer does.
local null = newproxy(true)
getmetatable(null).__tostring = function() return 'userdata: (nil)' end
getmetatable(null).__metatable = false

local CJSON_SETTINGS = {
  'encode_sparse_array', 'encode_max_depth', 'decode_max_depth', 'encode_number_precision', 'encode_keep_buffer',
  'encode_invalid_numbers', 'decode_invalid_numbers',
}

-- Returns a cjson library with settings of its own, and the function that resets them.
local function new_cjson()
  local library, reset = open_cjson(null, host.json_functions)
  for _, name in next, CJSON_SETTINGS do
    local set = library[name]
    library[name] = function(...)
      is_cjson_set = true
      return set(...)
    end
  end
  function library.new()
    return (new_cjson())
  end
  return library, reset
end

local cjson, reset_cjson = new_cjson()

local strings = chosen(string, 'byte char find format gfind gmatch gsub len lower match rep reverse sub upper', host.string)
strings.dump = dump_function
builtins.string = shared(strings)
builtins.os = shared({clock = function() return host.clock(0) / 1e6 end})
builtins.table = shared(chosen(table, 'concat foreach foreachi getn insert maxn remove setn sort', host.table))
builtins.coroutine = shared(chosen(coroutine, 'create resume running status wrap yield', host.coroutine))
builtins.math = shared(mathematics)
builtins.cjson, builtins.cmsgpack = shared(cjson), shared(cmsgpack)
builtins.struct, builtins.bit = shared(struct), shared(bit)

local function globals_with(own)
  local environment = shared(joined(own, builtins), missing_global)
  own._G = environment
  add_loaders(own, environment)
  return own, environment
end

-- `server` is Valkey's name for `redis`.
redis_of_scripts = shared(redis_of_scripts, OF_VALKEY)
local script_globals, script_environment = globals_with({redis = redis_of_scripts, server = redis_of_scripts})
local function_globals, function_environment = globals_with({redis = false, server = false})

local of_strings = getmetatable('')
of_strings.__index = contents_of[builtins.string]
of_strings.__metatable = setmetatable({}, {
  __index = {__index = builtins.string}, __newindex = refuse_write, __metatable = false,
})
read_only[of_strings.__metatable] = true

-- Running ----------------------------------------------------------------------------------------------------------

local compiled_sources = {}

local function compile(number, text, name, environment, heading)
  local compiled, problem = load_text(text, name, environment)
  compiled_sources[number] = compiled
  if not compiled then
    return false, {problem == TOO_MANY_PARAMETERS and problem or heading .. problem}
  end
  return true
end

local function compile_script(number, text)
  return compile(number, text, '@user_script', script_environment, 'Error compiling script (new function): ')
end

local function compile_library(number, text)
  return compile(number, text, '@user_function', function_environment, 'Error compiling function: ')
end

local error_source, error_line

-- Notes where an error came from: the function that raised it, or called the one of ours or of C that did.
local function on_error(problem)
  local level = 2
  local place = getinfo(level, 'Sl')
  while place and (place.what == 'C' or place.what == 'tail' or place.source == OWN) do
    level = level + 1
    place = getinfo(level, 'Sl')
  end
  error_source, error_line = place and place.source, place and place.currentline
  return problem
end

local function text_of(problem)
  if type(problem) ~= 'table' then
    -- Lua names the line that called a failed C function. If that is one of ours, the script's line is more useful.
    local chunk = match(error_source or '', '^@(.*)')
    local reason = chunk and type(problem) == 'string' and match(problem, '^redan:%d+: (.*)')
    return 'ERR ' .. (reason and chunk .. ':' .. error_line .. ': ' .. reason or tostring(problem))
  end
  local text = rawget(problem, 'err')
  if type(text) == 'string' or type(text) == 'number' then
    return tostring(text)
  end
  return 'ERR the script raised a table without a text in err'
end

local function begin(seed)
  chance, error_source, error_line = seed, nil, nil
  if is_cjson_set then
    reset_cjson()
    is_cjson_set = false
  end
end

local function finish(ok, value)
  if ok then
    return true, value
  end
  return false, {text_of(value), error_source, error_line}
end

local function run_script(number, _, seed, keys, arguments)
  begin(seed)
  script_globals.KEYS, script_globals.ARGV = keys, arguments
  return finish(xpcall(compiled_sources[number], on_error))
end

-- Libraries of functions ---------------------------------------------------------------------------------------------

-- What the library that is being loaded has registered: name, callback, description and flags of each, by
-- position and by name. Else nil.
local registered
-- The same for each library whose functions have been called, by the number of its source. The callbacks hold its
-- variables.
local started = {}

local function register(name, callback, description, flags)
  if find(name, '^[%w_]+$') == nil then
    raise('Library names can only contain letters, numbers, or underscores(_) and must be at least one character long')
  end
  if registered[name] then
    raise('Function already exists in the library')
  end
  local added = {name = name, callback = callback, description = description, flags = flags}
  registered[#registered + 1], registered[name] = added, added
end

local FLAGS = {
  ['no-writes'] = true, ['allow-oom'] = true, ['allow-stale'] = true, ['no-cluster'] = true,
  ['allow-cross-slot-keys'] = true,
}

local function flags_of(values)
  if type(values) ~= 'table' then
    raise('flags argument to redis.register_function must be a table representing function flags')
  end
  local flags = {}
  for position = 1, #values do
    local flag = type(values[position]) == 'string' and values[position]:lower()
    if not FLAGS[flag] then
      raise('unknown flag given')
    end
    flags[position] = flag
  end
  return concat(flags, ' ')
end

local function register_named(named)
  if type(named) ~= 'table' then
    raise('calling redis.register_function with a single argument is only applicable to Lua table '
      .. '(representing named arguments).')
  end
  local name, callback, description, flags
  for key, value in next, named do
    key = type(key) == 'string' and key:lower() or raise('named argument key given to redis.register_function is not a string')
    if key == 'function_name' then
      name = type(value) == 'string' and value or raise('function_name argument given to redis.register_function must be a string')
    elseif key == 'description' then
      description = type(value) == 'string' and value or raise('description argument given to redis.register_function must be a string')
    elseif key == 'callback' then
      callback = type(value) == 'function' and value or raise('callback argument given to redis.register_function must be a function')
    elseif key == 'flags' then
      flags = flags_of(value)
    else
      raise('unknown argument given to redis.register_function')
    end
  end
  if not name then
    raise('redis.register_function must get a function name argument')
  elseif not callback then
    raise('redis.register_function must get a callback argument')
  end
  register(name, callback, description, flags or '')
end

local redis_while_loading = joined(joined({log = redis.log}, constants), OF_VALKEY)
function redis_while_loading.register_function(...)
  local count, name, callback = select('#', ...), ...
  if not registered then
    raise('redis.register_function can only be called on FUNCTION LOAD command')
  elseif count == 1 then
    return register_named(name)
  elseif count ~= 2 then
    raise('wrong number of arguments to redis.register_function')
  elseif type(name) ~= 'string' then
    raise('first argument to redis.register_function must be a string')
  elseif type(callback) ~= 'function' then
    raise('second argument to redis.register_function must be a function')
  end
  register(name, callback, nil, '')
end

local redis_of_functions = shared(redis, OF_VALKEY)

-- FUNCTION LOAD gives a library nothing but this, as Redis does. Earlier versions of Redan gave it all globals, so a
-- library that is called or restored still gets them.
local strict_redis = shared(joined({}, redis_while_loading), missing_global)
local strict_environment = shared({redis = strict_redis, server = strict_redis}, missing_global)
redis_while_loading = shared(joined(redis_while_loading, REPLICATION_FLAGS), missing_global)

-- Returns true and what the library has registered, or false and its error.
local function register_all(library)
  registered = {}
  function_globals.redis, function_globals.server = redis_while_loading, redis_while_loading
  local ok, problem = xpcall(library, on_error)
  function_globals.redis, function_globals.server = redis_of_functions, redis_of_functions
  local functions = registered
  registered = nil
  return ok, ok and functions or problem
end

-- The result has the name, description and flags of each function.
local function load_library(number)
  begin(0)
  local ok, functions = register_all(compiled_sources[number])
  if not ok then
    return finish(ok, functions)
  end
  local details = {}
  for position = 1, #functions do
    local each = functions[position]
    details[position] = {each.name, each.description or false, each.flags}
  end
  return true, details
end

local function load_strictly(number)
  setfenv(compiled_sources[number], strict_environment)
  local ok, result = load_library(number)
  setfenv(compiled_sources[number], function_environment)
  return ok, result
end

-- The next call of a function. xpcall passes no arguments, and a closure for each call would keep the collector busy.
local next_callback, next_keys, next_arguments

local function call_next()
  local callback, keys, arguments = next_callback, next_keys, next_arguments
  next_callback, next_keys, next_arguments = nil, nil, nil
  return (callback(keys, arguments))
end

local function run_function(number, name, seed, keys, arguments)
  begin(seed)
  local functions = started[number]
  if not functions then
    local ok, result = register_all(compiled_sources[number])
    if not ok then
      return finish(ok, result)
    end
    functions, started[number] = result, result
  end
  local callback = functions[name] and functions[name].callback
  if not callback then
    return false, {'ERR Function not found'}
  end
  next_callback, next_keys, next_arguments = callback, keys, arguments
  return finish(xpcall(call_next, on_error))
end

-- Whether two values have the same contents. `twins` has the pairs of tables and functions that were met before.
local function is_alike(one, other, twins)
  local kind = type(one)
  if kind ~= type(other) then
    return false
  elseif kind ~= 'table' and kind ~= 'function' then
    return one == other
  elseif twins[one] ~= nil then
    return rawequal(twins[one], other)
  elseif rawequal(one, other) then
    return true
  end
  twins[one] = other
  if kind == 'function' then
    local own, others = getinfo(one, 'Su'), getinfo(other, 'Su')
    for position = 1, own.nups do
      local _, value = getupvalue(one, position)
      local _, other_value = getupvalue(other, position)
      if not is_alike(value, other_value, twins) then
        return false
      end
    end
    return own.what == 'Lua' and own.linedefined == others.linedefined and own.nups == others.nups
  end
  for key, value in next, one do
    if not is_alike(value, rawget(other, key), twins) then
      return false
    end
  end
  for key in next, other do
    if rawget(one, key) == nil then
      return false
    end
  end
  return is_alike(raw_metatable(one), raw_metatable(other), twins)
end

-- The result is 1 if the variables of a library are certainly as its top level leaves them.
local function is_unchanged(number)
  begin(0)
  local ok, fresh = register_all(compiled_sources[number])
  local has_ended, are_alike = pcall(is_alike, fresh, started[number] or fresh, {})
  return true, ok and has_ended and are_alike and 1 or 0
end

-- Frees everything except the libraries whose numbers are given, also after a script that was stopped anywhere.
local function keep_only(_, _, _, numbers)
  local kept_sources, kept_functions = {}, {}
  for _, number in next, numbers do
    kept_sources[number], kept_functions[number] = compiled_sources[number], started[number]
  end
  compiled_sources, started, registered = kept_sources, kept_functions, nil
  script_globals.KEYS, script_globals.ARGV = nil, nil
  next_callback, next_keys, next_arguments = nil, nil, nil
  function_globals.redis, function_globals.server = redis_of_functions, redis_of_functions
  -- Each collection only halves Lua's buffer for concatenations.
  repeat
    local before = collectgarbage('count')
    collectgarbage('collect')
  until collectgarbage('count') > before - 1024
  return true
end

-- Nobody needs the real globals any more.
local globals = _G
for name in next, globals do
  globals[name] = nil
end

return {compile_script, compile_library, run_script, run_function, load_library, load_strictly, is_unchanged, keep_only}
