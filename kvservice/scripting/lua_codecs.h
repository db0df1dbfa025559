/* The common cases of cjson.encode, cjson.decode, cmsgpack.pack and cmsgpack.unpack.

   lua/cjson.lua and lua/cmsgpack.lua define these functions, and try the ones here first. For anything unusual, and
   for every error, a function here returns nothing and the Lua version does the work. Tables are filled in the same
   order as there, so that `pairs` and `#` agree too. Every function may raise.
   Reference: RFC 8259; the MessagePack specification. */

#include <math.h>

#define CODEC_DEPTH_MAX 64
#define MSGPACK_DEPTH_MAX 16 /* cmsgpack writes deeper tables as nil */
#define OUTPUT_SLOT 2

/* Bytes being written. What outgrows `small` is a userdata at OUTPUT_SLOT, so it counts against the memory limit. */
typedef struct {
    lua_State *L;
    Limits *limits;
    char *bytes;
    size_t size, capacity;
    char small[1024];
} Output;

/* Leaves the first argument on the stack, and room for every level of nesting. */
static void begin_output(Output *output, lua_State *L) {
    lua_settop(L, OUTPUT_SLOT);
    luaL_checkstack(L, 3 * CODEC_DEPTH_MAX + LUA_MINSTACK, "nested tables");
    output->L = L;
    output->limits = limits_of(L);
    output->bytes = output->small;
    output->size = 0;
    output->capacity = sizeof output->small;
}

static void put_bytes(Output *output, const void *bytes, size_t size) {
    if (size > output->capacity - output->size) {
        output->capacity += size > output->capacity / 2 ? size + sizeof output->small : output->capacity / 2;
        output->bytes = memcpy(lua_newuserdata(output->L, output->capacity), output->bytes, output->size);
        lua_replace(output->L, OUTPUT_SLOT);
    }
    memcpy(output->bytes + output->size, bytes, size);
    output->size += size;
}

static inline void put_byte(Output *output, int byte) {
    char one = (char)byte;
    if (output->size < output->capacity) output->bytes[output->size++] = one;
    else put_bytes(output, &one, 1);
}

static int push_output(Output *output) {
    lua_pushlstring(output->L, output->bytes, output->size);
    return 1;
}

/* Write the digits of a number so that they end at `end`; return where they begin. */
static char *digits_before(char *end, int64_t number) {
    uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number;
    do *--end = '0' + rest % 10;
    while (rest /= 10);
    if (number < 0) *--end = '-';
    return end;
}

/* The keys of the table on top of the stack. */
typedef struct {
    size_t count;
    int are_positions; /* all are whole numbers from 1 on */
    double largest;
} Keys;

static Keys keys_of_table(Output *output) {
    lua_State *L = output->L;
    Keys keys = {0, 1, 0};
    spend(L, output->limits, instruction_steps(output->limits));
    for (lua_pushnil(L); lua_next(L, -2); lua_pop(L, 1)) {
        double key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        spend(L, output->limits, 16);
        keys.count++;
        if (key < 1 || floor(key) != key) keys.are_positions = 0;
        else if (key > keys.largest) keys.largest = key;
    }
    return keys;
}

/* -- cjson.encode; upvalue: cjson.null */

static void put_json_string(Output *output, int index) {
    static const char special[] = "\"\\/\b\t\n\f\r", letters[] = "\"\\/btnfr";
    size_t size, written = 0;
    const char *text = lua_tolstring(output->L, index, &size);
    put_byte(output, '"');
    for (size_t at = 0; at < size; at++) {
        unsigned char byte = text[at];
        if (byte >= 32 && byte != '"' && byte != '\\' && byte != '/' && byte != 127) continue;
        const char *found = memchr(special, byte, sizeof special - 1);
        char escape[8] = {'\\', found ? letters[found - special] : 0};
        put_bytes(output, text + written, at - written);
        put_bytes(output, escape, found ? 2 : snprintf(escape, sizeof escape, "\\u%04x", byte));
        written = at + 1;
        spend(output->L, output->limits, 16);
    }
    put_bytes(output, text + written, size - written);
    put_byte(output, '"');
    spend(output->L, output->limits, size);
}

static int put_json_number(Output *output, double number) {
    char text[32], *end = text + sizeof text;
    if (!isfinite(number)) return 0;
    if (number != 0 && fabs(number) < 1e14 && floor(number) == number) {
        char *first = digits_before(end, (int64_t)number);
        put_bytes(output, first, end - first);
    } else {
        put_bytes(output, text, snprintf(text, sizeof text, "%.14g", number));
    }
    return 1;
}

static int put_json(Output *output, int depth);

static int put_json_table(Output *output, int depth) {
    lua_State *L = output->L;
    Keys keys = keys_of_table(output);
    if (keys.count && keys.are_positions) {
        if (keys.largest != keys.count) return 0;
        for (size_t position = 1; position <= keys.count; position++) {
            put_byte(output, position == 1 ? '[' : ',');
            lua_rawgeti(L, -1, (int)position);
            if (!put_json(output, depth + 1)) return 0;
        }
        put_byte(output, ']');
        return 1;
    }
    put_byte(output, '{');
    lua_pushnil(L);
    for (int is_first = 1; lua_next(L, -2); is_first = 0) {
        if (lua_type(L, -2) != LUA_TSTRING) return 0;
        if (!is_first) put_byte(output, ',');
        put_json_string(output, -2);
        put_byte(output, ':');
        if (!put_json(output, depth + 1)) return 0;
    }
    put_byte(output, '}');
    return 1;
}

/* Write and pop the top value. Return 0 if it is left to Lua. */
static int put_json(Output *output, int depth) {
    lua_State *L = output->L;
    int type = lua_type(L, -1), is_written = 1;
    spend(L, output->limits, 16);
    if (type == LUA_TSTRING) put_json_string(output, -1);
    else if (type == LUA_TNUMBER) is_written = put_json_number(output, lua_tonumber(L, -1));
    else if (type == LUA_TTABLE) is_written = depth < CODEC_DEPTH_MAX && put_json_table(output, depth);
    else if (type == LUA_TBOOLEAN && lua_toboolean(L, -1)) put_bytes(output, "true", 4);
    else if (type == LUA_TBOOLEAN) put_bytes(output, "false", 5);
    else if (type == LUA_TNIL || lua_rawequal(L, -1, lua_upvalueindex(1))) put_bytes(output, "null", 4);
    else is_written = 0;
    lua_pop(L, 1);
    return is_written;
}

static int json_encode(lua_State *L) {
    Output output;
    begin_output(&output, L);
    lua_pushvalue(L, 1);
    return put_json(&output, 0) ? push_output(&output) : 0;
}

/* -- cjson.decode; upvalue: cjson.null. A reader pushes a value and returns where it ends, or returns NULL. The text
   is a Lua string, so it ends with a zero byte, which no reader passes. */

static inline const char *after_blanks(const char *at) {
    while (*at == ' ' || *at == '\n' || *at == '\r' || *at == '\t') at++;
    return at;
}

/* Return NULL if there is no digit. */
static const char *after_digits(const char *at) {
    if (*at < '0' || *at > '9') return NULL;
    while (*at >= '0' && *at <= '9') at++;
    return at;
}

static const char *read_json_number(lua_State *L, const char *start) {
    const char *at = after_digits(start + (*start == '-'));
    if (at && *at == '.') at = after_digits(at + 1);
    if (at && (*at == 'e' || *at == 'E')) at = after_digits(at + 1 + (at[1] == '+' || at[1] == '-'));
    if (at) lua_pushnumber(L, strtod(start, NULL));
    return at;
}

/* Return the value of the escape at `escape`, a backslash, `u` and four hexadecimal digits; -1 if there is none. */
static int code_unit_at(const char *escape) {
    const char *digits = escape + 2;
    int code = 0;
    if (escape[0] != '\\' || escape[1] != 'u') return -1;
    for (int at = 0; at < 4; at++) {
        int digit = digits[at], letter = digit | 32;
        if (digit >= '0' && digit <= '9') code = code * 16 + digit - '0';
        else if (letter >= 'a' && letter <= 'f') code = code * 16 + letter - 'a' + 10;
        else return -1;
    }
    return code;
}

/* Write an escape, or the two of a surrogate pair, as UTF-8. Return how many bytes were read; 0 if they are invalid. */
static int put_code_point(Output *output, const char *escape) {
    int code = code_unit_at(escape), is_pair = code >= 0xD800 && code < 0xE000;
    if (code < 0) return 0;
    if (is_pair) {
        int low = code < 0xDC00 ? code_unit_at(escape + 6) : -1;
        if (low < 0xDC00 || low >= 0xE000) return 0;
        code = 0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00);
    }
    static const int lead_bits[] = {0, 0xC0, 0xE0, 0xF0};
    int following = (code >= 0x80) + (code >= 0x800) + is_pair;
    put_byte(output, lead_bits[following] | code >> 6 * following);
    while (following--) put_byte(output, 0x80 | (code >> 6 * following & 63));
    return is_pair ? 12 : 6;
}

static const char *read_json_string(Output *output, const char *at) {
    static const char letters[] = "\"\\/btnfr", meanings[] = "\"\\/\b\t\n\f\r";
    output->size = 0;
    for (at++;;) {
        size_t size = strcspn(at, "\"\\");
        spend(output->L, output->limits, 16 + size / 8);
        if (at[size] == '"' && !output->size) {
            lua_pushlstring(output->L, at, size);
            return at + size + 1;
        }
        put_bytes(output, at, size);
        at += size;
        if (*at == '"') return at + push_output(output);
        if (!*at) return NULL;
        const char *found = memchr(letters, at[1], sizeof letters - 1);
        int escape_size = found ? 2 : put_code_point(output, at);
        if (found) put_byte(output, meanings[found - letters]);
        if (!escape_size) return NULL;
        at += escape_size;
    }
}

static const char *read_json(Output *output, const char *at, int depth);

static const char *read_json_table(Output *output, const char *at, int depth) {
    lua_State *L = output->L;
    char close = *at == '{' ? '}' : ']';
    lua_newtable(L);
    at = after_blanks(at + 1);
    if (*at == close) return at + 1;
    for (int position = 1;; position++, at = after_blanks(at + 1)) {
        if (close == '}') {
            if (*at != '"' || !(at = read_json_string(output, at))) return NULL;
            at = after_blanks(at);
            if (*at++ != ':') return NULL;
        }
        if (!(at = read_json(output, at, depth + 1))) return NULL;
        if (close == '}') lua_rawset(L, -3);
        else lua_rawseti(L, -2, position);
        at = after_blanks(at);
        if (*at != ',') return *at == close ? at + 1 : NULL;
    }
}

static const char *read_json(Output *output, const char *at, int depth) {
    lua_State *L = output->L;
    spend(L, output->limits, 16);
    at = after_blanks(at);
    if (*at == '"') return read_json_string(output, at);
    if (*at == '{' || *at == '[') return depth < CODEC_DEPTH_MAX ? read_json_table(output, at, depth) : NULL;
    if (*at != 't' && *at != 'f' && *at != 'n') return read_json_number(L, at);
    const char *word = *at == 't' ? "true" : *at == 'f' ? "false" : "null";
    if (*at == 'n') lua_pushvalue(L, lua_upvalueindex(1));
    else lua_pushboolean(L, *at == 't');
    return strncmp(at, word, strlen(word)) ? NULL : at + strlen(word);
}

static int json_decode(lua_State *L) {
    size_t size;
    Output output;
    if (lua_type(L, 1) != LUA_TSTRING) return 0;
    const char *text = lua_tolstring(L, 1, &size);
    begin_output(&output, L);
    const char *end = read_json(&output, text, 0);
    return end && after_blanks(end) == text + size;
}

/* -- cmsgpack.pack of one value */

static void put_tagged(Output *output, int tag, uint64_t number, int size) {
    put_byte(output, tag);
    while (size--) put_byte(output, (int)(number >> 8 * size & 255));
}

static int put_msgpack_number(Output *output, double number) {
    if (!isfinite(number) || fabs(number) >= 0x1p63) return 0;
    int64_t whole = (int64_t)number;
    if (whole != number) {
        union { float real; uint32_t bits; } narrow = {(float)number};
        union { double real; uint64_t bits; } wide = {number};
        if (narrow.real == number) put_tagged(output, 0xCA, narrow.bits, 4);
        else put_tagged(output, 0xCB, wide.bits, 8);
    } else if (whole >= -32 && whole < 128) {
        put_byte(output, (int)whole);
    } else {
        /* The size is 1, 2, 4 or 8 bytes, and a negative number needs one bit for its sign. */
        uint64_t magnitude = whole < 0 ? ~(uint64_t)whole << 1 : (uint64_t)whole;
        int power = magnitude >> 32 ? 3 : magnitude >> 16 ? 2 : magnitude >> 8 ? 1 : 0;
        put_tagged(output, (whole < 0 ? 0xD0 : 0xCC) + power, (uint64_t)whole, 1 << power);
    }
    return 1;
}

/* Write a length of 2 bytes after `tag`, or one of 4 bytes after the next tag. */
static void put_long_length(Output *output, int tag, size_t length) {
    put_tagged(output, tag + (length >= 65536), length, length >= 65536 ? 4 : 2);
}

/* Write and pop the top value. Return 0 if it is left to Lua. */
static int put_msgpack(Output *output, int depth) {
    lua_State *L = output->L;
    int type = lua_type(L, -1);
    spend(L, output->limits, 16);
    if (type == LUA_TSTRING) {
        size_t size;
        const char *text = lua_tolstring(L, -1, &size);
        if (size < 32) put_byte(output, 0xA0 + (int)size);
        else if (size < 256) put_tagged(output, 0xD9, size, 1);
        else put_long_length(output, 0xDA, size);
        put_bytes(output, text, size);
    } else if (type == LUA_TNUMBER) {
        if (!put_msgpack_number(output, lua_tonumber(L, -1))) return 0;
    } else if (type == LUA_TBOOLEAN) {
        put_byte(output, 0xC2 + lua_toboolean(L, -1));
    } else if (type != LUA_TTABLE || depth == MSGPACK_DEPTH_MAX) {
        put_byte(output, 0xC0);
    } else {
        Keys keys = keys_of_table(output);
        int is_array = keys.are_positions && keys.largest == keys.count;
        if (keys.count < 16) put_byte(output, (is_array ? 0x90 : 0x80) + (int)keys.count);
        else put_long_length(output, is_array ? 0xDC : 0xDE, keys.count);
        if (is_array) {
            for (size_t position = 1; position <= keys.count; position++) {
                lua_rawgeti(L, -1, (int)position);
                if (!put_msgpack(output, depth + 1)) return 0;
            }
        } else {
            for (lua_pushnil(L); lua_next(L, -2);) {
                lua_pushvalue(L, -2);
                if (!put_msgpack(output, depth + 1) || !put_msgpack(output, depth + 1)) return 0;
            }
        }
    }
    lua_pop(L, 1);
    return 1;
}

static int msgpack_pack(lua_State *L) {
    Output output;
    begin_output(&output, L);
    lua_pushvalue(L, 1);
    return put_msgpack(&output, 0) ? push_output(&output) : 0;
}

/* -- cmsgpack.unpack. A reader pushes a value and returns 1, or returns 0. */

typedef struct {
    lua_State *L;
    Limits *limits;
    const unsigned char *at, *end;
} Input;

static int take_number(Input *input, int size, uint64_t *number) {
    if (input->end - input->at < size) return 0;
    for (*number = 0; size--;) *number = *number << 8 | *input->at++;
    return 1;
}

static int read_msgpack_string(Input *input, uint64_t size) {
    if ((uint64_t)(input->end - input->at) < size) return 0;
    lua_pushlstring(input->L, (const char *)input->at, size);
    input->at += size;
    return 1;
}

static int read_msgpack_number(Input *input, int tag) {
    int size = tag == 0xCA ? 4 : tag == 0xCB ? 8 : 1 << (tag & 3), unused_bits = 64 - 8 * size;
    uint64_t bits;
    if (!take_number(input, size, &bits)) return 0;
    union { uint32_t bits; float real; } narrow = {(uint32_t)bits};
    union { uint64_t bits; double real; } wide = {bits};
    /* cmsgpack reads an unsigned number of 8 bytes as a signed one. */
    int64_t whole = tag < 0xCF ? (int64_t)bits : (int64_t)(bits << unused_bits) >> unused_bits;
    double number = tag == 0xCA ? narrow.real : tag == 0xCB ? wide.real : (double)whole;
    lua_pushnumber(input->L, number);
    return !isnan(number);
}

static int read_msgpack(Input *input, int depth);

static int read_msgpack_table(Input *input, uint64_t length, int is_map, int depth) {
    lua_State *L = input->L;
    if (depth >= CODEC_DEPTH_MAX || length > INT_MAX) return 0;
    lua_newtable(L);
    for (uint64_t position = 1; position <= length; position++) {
        if (is_map && (!read_msgpack(input, depth + 1) || lua_isnil(L, -1))) return 0;
        if (!read_msgpack(input, depth + 1)) return 0;
        if (is_map) lua_rawset(L, -3);
        else lua_rawseti(L, -2, (int)position);
    }
    return 1;
}

static int read_msgpack(Input *input, int depth) {
    lua_State *L = input->L;
    uint64_t length;
    spend(L, input->limits, 16);
    if (input->at == input->end) return 0;
    int tag = *input->at++;
    if (tag >= 0x80 && tag < 0xA0) return read_msgpack_table(input, tag & 15, tag < 0x90, depth);
    if (tag >= 0xA0 && tag < 0xC0) return read_msgpack_string(input, tag & 31);
    if (tag >= 0xCA && tag <= 0xD3) return read_msgpack_number(input, tag);
    if (tag >= 0xD9 && tag <= 0xDB)
        return take_number(input, 1 << (tag - 0xD9), &length) && read_msgpack_string(input, length);
    if (tag >= 0xDC && tag <= 0xDF)
        return take_number(input, tag & 1 ? 4 : 2, &length) && read_msgpack_table(input, length, tag >= 0xDE, depth);
    if (tag < 0x80 || tag >= 0xE0) lua_pushinteger(L, (signed char)tag);
    else if (tag == 0xC0) lua_pushnil(L);
    else if (tag == 0xC2 || tag == 0xC3) lua_pushboolean(L, tag == 0xC3);
    else return 0;
    return 1;
}

/* Return true and the value, if the text is exactly one value. */
static int msgpack_unpack(lua_State *L) {
    size_t size;
    if (lua_type(L, 1) != LUA_TSTRING) return 0;
    const unsigned char *text = (const unsigned char *)lua_tolstring(L, 1, &size);
    Input input = {L, limits_of(L), text, text + size};
    luaL_checkstack(L, 2 * CODEC_DEPTH_MAX + LUA_MINSTACK, "nested tables");
    lua_pushboolean(L, 1);
    return read_msgpack(&input, 0) && input.at == input.end ? 2 : 0;
}

/* Given cjson.null, return cjson's encode and decode. */
static int json_functions(lua_State *L) {
    lua_pushvalue(L, 1);
    lua_pushcclosure(L, json_encode, 1);
    lua_pushvalue(L, 1);
    lua_pushcclosure(L, json_decode, 1);
    return 2;
}
