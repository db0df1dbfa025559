-- Operations on integers of 32 bits, as the library BitOp has them. The compiled host uses lua_binary.h instead.

local error, select, type, tonumber = error, select, type, tonumber
local floor, frexp, abs, format, sub = math.floor, math.frexp, math.abs, string.format, string.sub

local bit = {}

local ROUNDING = 6755399441055744  -- 2^52 + 2^51: what is added to it loses its fraction
local WORD = 4294967296

-- Returns a number as 32 bits without a sign: rounded, and cut as the bits of a double lie.
local function bits_of(value, position, name)
  local number = tonumber(value)
  if not number then
    local found = value == nil and position > 0 and 'no value' or type(value)
    error('bad argument #' .. abs(position) .. " to '" .. name .. "' (number expected, got " .. found .. ')', 3)
  end
  local sum = number + ROUNDING
  if sum >= 4503599627370496 and sum < 9007199254740992 then
    return sum % WORD
  elseif sum ~= sum or sum - sum ~= 0 then
    return 0
  end
  return abs(frexp(sum)) * 9007199254740992 % WORD
end

local function signed(bits)
  return bits >= 2147483648 and bits - WORD or bits
end

-- For each two hexadecimal digits the digit that an operation makes of them.
local function digits_by(keeps)
  local digits = {}
  for left = 0, 15 do
    for right = 0, 15 do
      local result = 0
      for power = 0, 3 do
        local ones = floor(left / 2 ^ power) % 2 + floor(right / 2 ^ power) % 2
        result = result + (keeps[ones] and 2 ^ power or 0)
      end
      digits[left * 16 + right] = result
    end
  end
  return digits
end

local function combined(left, right, digits)
  local result, place = 0, 1
  for _ = 1, 8 do
    local left_digit, right_digit = left % 16, right % 16
    result = result + digits[left_digit * 16 + right_digit] * place
    left, right, place = (left - left_digit) / 16, (right - right_digit) / 16, place * 16
  end
  return result
end

local function combining(name, digits)
  return function(...)
    local count, first, second = select('#', ...), ...
    local result = bits_of(first, 1, name)
    if count == 2 then
      return signed(combined(result, bits_of(second, -2, name), digits))
    end
    for position = 2, count do
      result = combined(result, bits_of((select(position, ...)), -position, name), digits)
    end
    return signed(result)
  end
end

bit.band = combining('band', digits_by({[2] = true}))
bit.bor = combining('bor', digits_by({true, true}))
bit.bxor = combining('bxor', digits_by({true}))

function bit.tobit(value)
  return signed(bits_of(value, 1, 'tobit'))
end

function bit.bnot(value)
  return signed(WORD - 1 - bits_of(value, 1, 'bnot'))
end

function bit.lshift(value, count)
  return signed(bits_of(value, 1, 'lshift') * 2 ^ (bits_of(count, 2, 'lshift') % 32) % WORD)
end

function bit.rshift(value, count)
  return signed(floor(bits_of(value, 1, 'rshift') / 2 ^ (bits_of(count, 2, 'rshift') % 32)))
end

function bit.arshift(value, count)
  return floor(signed(bits_of(value, 1, 'arshift')) / 2 ^ (bits_of(count, 2, 'arshift') % 32))
end

local function rotated(bits, count)
  local moved = bits * 2 ^ count
  return signed(moved % WORD + floor(moved / WORD))
end

function bit.rol(value, count)
  return rotated(bits_of(value, 1, 'rol'), bits_of(count, 2, 'rol') % 32)
end

function bit.ror(value, count)
  return rotated(bits_of(value, 1, 'ror'), -bits_of(count, 2, 'ror') % 32)
end

function bit.bswap(value)
  local bits, result = bits_of(value, 1, 'bswap'), 0
  for _ = 1, 4 do
    result = result * 256 + bits % 256
    bits = floor(bits / 256)
  end
  return signed(result)
end

function bit.tohex(value, digits)
  local bits = bits_of(value, 1, 'tohex')
  digits = digits == nil and 8 or signed(bits_of(digits, 2, 'tohex'))
  local text = format(digits < 0 and '%08X' or '%08x', bits)
  return sub(text, -(digits == 0 and 9 or abs(digits)), digits == 0 and 0 or -1)
end

return bit
