/* The library `bit`, and the common cases of struct.pack and struct.unpack.

   The functions of `struct` have those of lua/struct.lua as their upvalue, and call them for anything unusual and for
   every error. Every function may raise.
   Reference: the manual of Lua BitOp. */

#include <math.h>

/* -- bit */

static uint32_t bits_at(lua_State *L, int index) {
    /* Adding 2^52 + 2^51 rounds a number and leaves its low bits at the end of the double. */
    double sum = luaL_checknumber(L, index) + 0x1.8p52;
    uint64_t bits;
    memcpy(&bits, &sum, sizeof bits);
    return (uint32_t)bits;
}

static int push_bits(lua_State *L, uint32_t bits) {
    lua_pushnumber(L, (int32_t)bits);
    return 1;
}

#define BIT_COMBINING(name, operator)                                                    \
    static int name(lua_State *L) {                                                      \
        uint32_t bits = bits_at(L, 1);                                                   \
        for (int index = 2; index <= lua_gettop(L); index++) bits operator bits_at(L, index); \
        return push_bits(L, bits);                                                       \
    }
BIT_COMBINING(bit_and, &=)
BIT_COMBINING(bit_or, |=)
BIT_COMBINING(bit_xor, ^=)

#define BIT_SHIFTING(name, result)                                     \
    static int name(lua_State *L) {                                    \
        uint32_t bits = bits_at(L, 1);                                 \
        uint32_t count = bits_at(L, 2) % 32;                           \
        return push_bits(L, result);                                   \
    }
BIT_SHIFTING(bit_shift_left, bits << count)
BIT_SHIFTING(bit_shift_right, bits >> count)
BIT_SHIFTING(bit_shift_right_signed, (int32_t)bits >> count)
BIT_SHIFTING(bit_rotate_left, bits << count | bits >> (32 - count) % 32)
BIT_SHIFTING(bit_rotate_right, bits >> count | bits << (32 - count) % 32)

static int bit_normalize(lua_State *L) { return push_bits(L, bits_at(L, 1)); }
static int bit_not(lua_State *L) { return push_bits(L, ~bits_at(L, 1)); }
static int bit_swap_bytes(lua_State *L) { return push_bits(L, __builtin_bswap32(bits_at(L, 1))); }

static int bit_to_hex(lua_State *L) {
    uint32_t bits = bits_at(L, 1);
    int64_t wanted = lua_isnoneornil(L, 2) ? 8 : (int32_t)bits_at(L, 2);
    size_t count = llabs(wanted) < 8 ? llabs(wanted) : 8;
    char digits[9];
    snprintf(digits, sizeof digits, wanted < 0 ? "%08X" : "%08x", bits);
    lua_pushlstring(L, digits + 8 - count, count);
    return 1;
}

static const luaL_Reg BIT_FUNCTIONS[] = {
    {"band", bit_and},          {"bor", bit_or},             {"bxor", bit_xor},
    {"lshift", bit_shift_left}, {"rshift", bit_shift_right}, {"arshift", bit_shift_right_signed},
    {"rol", bit_rotate_left},   {"ror", bit_rotate_right},   {"tobit", bit_normalize},
    {"bnot", bit_not},          {"bswap", bit_swap_bytes},   {"tohex", bit_to_hex},
    {NULL, NULL},
};

/* -- struct */

#define STRUCT_SIZE_MAX 100000000

/* A format that is being read, and its current option. */
typedef struct {
    const char *at, *end;
    int is_big_endian, is_unusual;
    char option;
    size_t size;
} Format;

static Format format_of(lua_State *L) {
    size_t size = 0;
    const char *text = lua_type(L, 1) == LUA_TSTRING ? lua_tolstring(L, 1, &size) : "";
    return (Format){.at = text, .end = text + size, .is_unusual = !size};
}

/* Go to the next option that stands for a value or for padding. Return 0 at the end, or if the format is unusual. */
static int next_option(lua_State *L, Format *format) {
    static const char options[] = "bBhHiIlLTfdxcs", sizes[] = {1, 1, 2, 2, 4, 4, 8, 8, 8, 4, 8, 1, 1, 0};
    while (format->at < format->end && !format->is_unusual) {
        spend(L, limits_of(L), 16);
        char option = format->option = *format->at++;
        if (option == '<' || option == '>') format->is_big_endian = option == '>';
        if (option == '<' || option == '>' || option == ' ') continue;
        const char *known = memchr(options, option, sizeof sizes);
        format->size = known ? sizes[known - options] : 0;
        int is_integer = option == 'i' || option == 'I';
        /* Lua ends each string with a zero byte, which stops this loop. */
        for (size_t size = 0; (is_integer || option == 'c') && *format->at >= '0' && *format->at <= '9'; format->at++)
            format->size = size = size < STRUCT_SIZE_MAX ? size * 10 + (*format->at - '0') : size;
        format->is_unusual = !known || format->size >= STRUCT_SIZE_MAX || (is_integer && format->size - 1 > 7);
        if (!format->is_unusual) return 1;
    }
    return 0;
}

/* Call the upvalue with the original arguments. */
static int call_lua_version(lua_State *L, int count) {
    lua_settop(L, count);
    lua_pushvalue(L, lua_upvalueindex(1));
    lua_insert(L, 1);
    lua_call(L, count, LUA_MULTRET);
    return lua_gettop(L);
}

/* Convert between the order of this machine, which is little-endian, and that of a format. */
static uint64_t in_order(const Format *format, uint64_t bits) {
    return format->is_big_endian ? __builtin_bswap64(bits) >> (64 - 8 * format->size) : bits;
}

static int pack_value(lua_State *L, luaL_Buffer *output, const Format *format, int index) {
    if (format->option == 's' || format->option == 'c') {
        size_t size;
        if (lua_type(L, index) != LUA_TSTRING) return 0;
        const char *text = lua_tolstring(L, index, &size);
        if (size < format->size) return 0;
        lua_pushlstring(L, text, format->size ? format->size : size + (format->option == 's'));
        luaL_addvalue(output);
        return 1;
    }
    double number = lua_tonumber(L, index);
    float narrow = (float)number;
    uint64_t bits = 0;
    if (lua_type(L, index) != LUA_TNUMBER || isnan(number)) return 0;
    if (format->option == 'd') memcpy(&bits, &number, sizeof number);
    else if (format->option == 'f') memcpy(&bits, &narrow, sizeof narrow);
    else if (fabs(number) < 0x1p63) bits = (int64_t)number;
    else return 0;
    bits = in_order(format, bits);
    luaL_addlstring(output, (const char *)&bits, format->size);
    return 1;
}

static int struct_pack(lua_State *L) {
    int count = lua_gettop(L), index = 1;
    Format format = format_of(L);
    luaL_Buffer output;
    luaL_buffinit(L, &output);
    while (next_option(L, &format)) {
        if (format.option == 'x') luaL_addchar(&output, 0);
        else format.is_unusual = ++index > count || !pack_value(L, &output, &format, index);
    }
    if (format.is_unusual) return call_lua_version(L, count);
    luaL_pushresult(&output);
    return 1;
}

static double number_at(const Format *format, const char *text) {
    uint64_t bits = 0;
    double wide;
    float narrow;
    int unused_bits = 64 - 8 * (int)format->size;
    memcpy(&bits, text, format->size);
    bits = in_order(format, bits);
    memcpy(&wide, &bits, sizeof wide);
    memcpy(&narrow, &bits, sizeof narrow);
    if (format->option == 'd' || format->option == 'f') return format->option == 'd' ? wide : narrow;
    return format->option >= 'a' ? (double)((int64_t)(bits << unused_bits) >> unused_bits) : (double)bits;
}

/* Push the next value, if the option has one; return how many bytes it takes, or -1. `count` values are arguments. */
static ptrdiff_t unpack_value(lua_State *L, const Format *format, const char *text, size_t left, int count) {
    size_t size = format->size;
    if (format->option == 's') {
        const char *end = memchr(text, 0, left);
        if (end) lua_pushlstring(L, text, end - text);
        return end ? end - text + 1 : -1;
    }
    if (format->option == 'c' && !size) {
        double previous = lua_gettop(L) > count && lua_type(L, -1) == LUA_TNUMBER ? lua_tonumber(L, -1) : -1;
        if (!(previous >= 0 && previous <= left)) return -1;
        size = (size_t)previous;
        lua_pop(L, 1);
    }
    if (size > left) return -1;
    if (format->option == 'c') lua_pushlstring(L, text, size);
    else if (format->option != 'x') lua_pushnumber(L, number_at(format, text));
    return format->option != 'x' && lua_type(L, -1) == LUA_TNUMBER && isnan(lua_tonumber(L, -1)) ? -1 : (ptrdiff_t)size;
}

static int struct_unpack(lua_State *L) {
    int count = lua_gettop(L);
    Format format = format_of(L);
    size_t size;
    double first = lua_isnoneornil(L, 3) ? 1 : lua_type(L, 3) == LUA_TNUMBER ? lua_tonumber(L, 3) : 0;
    if (lua_type(L, 2) != LUA_TSTRING) return call_lua_version(L, count);
    const char *text = lua_tolstring(L, 2, &size);
    if (!(first >= 1 && first <= size + 1) || floor(first) != first) return call_lua_version(L, count);
    size_t position = (size_t)first - 1;
    while (next_option(L, &format)) {
        ptrdiff_t taken = lua_checkstack(L, 8) ? unpack_value(L, &format, text + position, size - position, count) : -1;
        format.is_unusual = taken < 0;
        position += taken;
    }
    if (format.is_unusual) return call_lua_version(L, count);
    lua_pushnumber(L, position + 1);
    return lua_gettop(L) - count;
}

/* Given struct.pack and struct.unpack of lua/struct.lua, return their replacements. */
static int struct_functions(lua_State *L) {
    lua_pushvalue(L, 1);
    lua_pushcclosure(L, struct_pack, 1);
    lua_pushvalue(L, 2);
    lua_pushcclosure(L, struct_unpack, 1);
    return 2;
}
