-- string.find, match, gmatch and gsub under lupa. The compiled counterpart is lua_patterns.h.
--
-- No hook can interrupt Lua's own matcher. So it is used only where its worst case is short. Otherwise the
-- backtracking is done here, where the hook counts it, and Lua's matcher only tests single items.
-- Given: the table `host` to fill, and the helpers of lupa_limits.lua.

local host, helpers = ...
local fail, builtin, same, integer = helpers.fail, helpers.builtin, helpers.same, helpers.integer

local type, select, tonumber, unpack, concat = type, select, tonumber, unpack, table.concat
local byte, sub = string.byte, string.sub
local find, match, gmatch, gsub = string.find, string.match, string.gmatch, string.gsub

local STEPS_MAX = 1e6
local PLAIN_STEPS_MAX = 1e8
local CAPTURES_MAX, DEPTH_MAX = 32, 5000
local OPEN, POSITION = -1, -2

local function text_of(value)
  local kind = type(value)
  return kind == 'string' and value or kind == 'number' and value .. '' or nil
end

-- Tells whether Lua's matcher is certain to be quick. Escaped special characters count too, to be safe.
local function is_quick(text, pattern)
  if #pattern > 200 then
    return false
  end
  local loops = select(2, gsub(pattern, '[*+-]', '')) + select(2, gsub(pattern, '%%[b%d]', ''))
  if byte(pattern) ~= 94 then
    loops = loops + 1
  end
  return (#text + 1) ^ loops * 2 ^ select(2, gsub(pattern, '%?', '')) * #pattern <= STEPS_MAX
end

local function end_of_item(pattern, at)
  local first = sub(pattern, at, at)
  if first == '%' then
    return at < #pattern and at + 1 or fail("malformed pattern (ends with '%')")
  elseif first ~= '[' then
    return at
  end
  at = at + (byte(pattern, at + 1) == 94 and 2 or 1)
  repeat
    if at > #pattern then
      fail("malformed pattern (missing ']')")
    end
    at = at + (byte(pattern, at) == 37 and 2 or 1)
  until byte(pattern, at) == 93
  return at
end

-- Returns the element of a pattern at a position: its kind, where the next one begins, and what matching it needs.
local function element_at(pattern, at)
  local first, second = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
  if first == '' or first == ')' or (first == '$' and second == '') then
    return {kind = first, after = at + 1}
  elseif first == '(' then
    return {kind = '(', after = second == ')' and at + 2 or at + 1, size = second == ')' and POSITION or OPEN}
  elseif first == '%' and second == 'b' then
    if at + 3 > #pattern then
      fail('unbalanced pattern')
    end
    return {kind = 'once', after = at + 4, test = '^' .. sub(pattern, at, at + 3)}
  elseif first == '%' and second == 'f' then
    if byte(pattern, at + 2) ~= 91 then
      fail("missing '[' after '%f' in pattern")
    end
    local last = end_of_item(pattern, at + 2)
    return {kind = 'once', after = last + 1, test = '^' .. sub(pattern, at, last)}
  elseif first == '%' and find(second, '%d') then
    return {kind = 'capture', after = at + 2, number = tonumber(second)}
  end
  local last = end_of_item(pattern, at)
  local item, suffix = sub(pattern, at, last), match(pattern, '^[?*+-]', last + 1)
  local test = last == at and find(item, '[^%w.]') and '^%' .. item or '^' .. item
  if suffix == '*' or suffix == '+' then
    test = test .. '*'
  end
  return {kind = suffix or 'once', after = last + (suffix and 2 or 1), test = test}
end

-- Returns two functions. The first matches at a position, and returns the position after the match. The second returns
-- the captures of that match from `first` to `last`, by default all. If there are none, the whole match stands for the
-- first, unless `first` is 0.
local function matcher(text, pattern)
  pattern = match(pattern, '^%Z*')
  local elements, starts, sizes, count = {}, {}, {}, 0

  local function match_rest(at, position, depth)
    if depth > DEPTH_MAX then
      fail('pattern too complex')
    end
    while true do
      local element = elements[position] or element_at(pattern, position)
      elements[position], position = element, element.after
      local kind = element.kind
      if kind == 'once' then
        local _, last = find(text, element.test, at)
        if not last then
          return nil
        end
        at = last + 1
      elseif kind == '' or kind == '$' then
        return (kind == '' or at > #text) and at or nil
      elseif kind == '*' or kind == '+' then
        local _, last = find(text, element.test, at)
        for rest = last + 1, kind == '+' and at + 1 or at, -1 do
          local after = match_rest(rest, position, depth + 1)
          if after then
            return after
          end
        end
        return nil
      elseif kind == '-' then
        local after = match_rest(at, position, depth + 1)
        while not after and find(text, element.test, at) do
          at = at + 1
          after = match_rest(at, position, depth + 1)
        end
        return after
      elseif kind == '?' then
        local after = find(text, element.test, at) and match_rest(at + 1, position, depth + 1)
        if after then
          return after
        end
      elseif kind == '(' then
        if count == CAPTURES_MAX then
          fail('too many captures')
        end
        count = count + 1
        starts[count], sizes[count] = at, element.size
        local after = match_rest(at, position, depth + 1)
        count = after and count or count - 1
        return after
      elseif kind == ')' then
        local number = count
        while number > 0 and sizes[number] ~= OPEN do
          number = number - 1
        end
        if number == 0 then
          fail('invalid pattern capture')
        end
        sizes[number] = at - starts[number]
        local after = match_rest(at, position, depth + 1)
        sizes[number] = after and sizes[number] or OPEN
        return after
      else
        local start, size = starts[element.number], sizes[element.number]
        if element.number == 0 or element.number > count or size == OPEN then
          fail('invalid capture index')
        elseif size == POSITION or sub(text, at, at + size - 1) ~= sub(text, start, start + size - 1) then
          return nil
        end
        at = at + size
      end
    end
  end

  local match_start, match_after

  local function match_at(at)
    count = 0
    match_start, match_after = at, match_rest(at, 1, 0)
    return match_after
  end

  local function captures(first, last)
    local values = {}
    last = last or (count > 0 or first == 0) and count or 1
    first = first > 0 and first or 1
    for number = first, last do
      if number > count then
        values[number] = number == 1 and sub(text, match_start, match_after - 1) or fail('invalid capture index')
      elseif sizes[number] == OPEN then
        fail('unfinished capture')
      else
        local start = starts[number]
        values[number] = sizes[number] == POSITION and start or sub(text, start, start + sizes[number] - 1)
      end
    end
    return unpack(values, first, last)
  end

  return match_at, captures
end

local function first_position(text, first)
  first = tonumber(first) or 1
  first = first < 2 ^ 63 and first - first % (first < 0 and -1 or 1) or 1
  if first < 0 then
    first = first + #text + 1
  end
  return first > #text and #text + 1 or first >= 1 and first or 1
end

local function search(text, pattern, first, is_find)
  local is_anchored = byte(pattern) == 94
  local match_at, captures = matcher(text, is_anchored and sub(pattern, 2) or pattern)
  for at = first, is_anchored and first or #text + 1 do
    local after = match_at(at)
    if after and is_find then
      return at, after - 1, captures(0)
    elseif after then
      return captures(1)
    end
  end
  return nil
end

local function search_plain(text, wanted, at)
  local head = sub(wanted, 1, 16)
  at = find(text, head, at, true)
  while at do
    if sub(text, at, at + #wanted - 1) == wanted then
      return at, at + #wanted - 1
    end
    at = find(text, head, at + 1, true)
  end
  return nil
end

-- With a wrong argument, each of these functions lets Lua's own raise the error.

function host.string.find(...)
  local text, pattern, first, is_plain = ...
  text, pattern = text_of(text), text_of(pattern)
  if text and pattern and (first == nil or tonumber(first)) then
    if is_plain or not find(match(pattern, '^%Z*'), '[%^$*+?.(%[%%-]') then
      if #pattern > 16 and #text * #pattern > PLAIN_STEPS_MAX then
        return search_plain(text, pattern, first_position(text, first))
      end
    elseif not is_quick(text, pattern) then
      return search(text, pattern, first_position(text, first), true)
    end
  end
  return same(builtin(find, ...))
end

function host.string.match(...)
  local text, pattern, first = ...
  text, pattern = text_of(text), text_of(pattern)
  if text and pattern and (first == nil or tonumber(first)) and not is_quick(text, pattern) then
    return search(text, pattern, first_position(text, first), false)
  end
  return same(builtin(match, ...))
end

function host.string.gmatch(...)
  local text, pattern = ...
  text, pattern = text_of(text), text_of(pattern)
  if not (text and pattern) then
    builtin(gmatch, ...)
  end
  local match_at, captures = matcher(text, pattern)
  local first = 1
  return function()
    for at = first, #text + 1 do
      local after = match_at(at)
      if after then
        first = after > at and after or at + 1
        return captures(1)
      end
    end
  end
end
host.string.gfind = host.string.gmatch

local function expanded(template, whole, captures)
  local pieces = {}
  for plain, escape, name in gmatch(template, '([^%%]*)(%%?)(.?)') do
    local number = find(name, '%d') and tonumber(name)
    pieces[#pieces + 1] = plain
    pieces[#pieces + 1] = number == 0 and whole or number and captures(number, number)
      or escape ~= '' and name == '' and '\0' or name
  end
  return concat(pieces)
end

function host.string.gsub(...)
  local text, pattern, replacement, count_max = ...
  local kind, template = type(replacement), text_of(replacement)
  text, pattern = text_of(text), text_of(pattern)
  if not (text and pattern and (template or kind == 'table' or kind == 'function'))
      or (count_max ~= nil and not tonumber(count_max))
      or (template and #template < 100 and is_quick(text, pattern)) then
    return same(builtin(gsub, ...))
  end
  count_max = integer(count_max) or #text + 1
  local is_anchored = byte(pattern) == 94
  local match_at, captures = matcher(text, is_anchored and sub(pattern, 2) or pattern)
  local pieces, count, at, copied = {}, 0, 1, 1
  while count < count_max and at <= #text + 1 do
    local after = match_at(at)
    if after then
      local value
      if template then
        value = expanded(template, sub(text, at, after - 1), captures)
      elseif kind == 'table' then
        value = replacement[captures(1, 1)]
      else
        value = replacement(captures(1))
      end
      if value then
        pieces[#pieces + 1] = sub(text, copied, at - 1)
        pieces[#pieces + 1] = text_of(value) or fail('invalid replacement value (a ' .. type(value) .. ')')
        copied = after
      end
      count = count + 1
    end
    if is_anchored then
      break
    end
    at = after and after > at and after or at + 1
  end
  pieces[#pieces + 1] = sub(text, copied)
  return concat(pieces), count
end
