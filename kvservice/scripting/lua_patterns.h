/* string.find, match, gmatch and gsub for scripts, with the results and error messages of Lua 5.1.

   Lua's own versions cannot be interrupted, and recurse without a limit. These count their steps, so they pause and
   can be stopped. As in Lua, a pattern ends at its first zero byte, and is checked only as far as matching gets.
   Character classes are those of ASCII. Every function may raise.
   Reference: the Lua 5.1 manual, section 5.4.1. */

#define CAPTURES_MAX 32
#define MATCH_DEPTH_MAX 5000 /* repetitions and captures in one pattern; each takes a frame of the C stack */
enum { CAPTURE_OPEN = -1, CAPTURE_POSITION = -2 };

typedef const unsigned char *Text;

typedef struct {
    lua_State *L;
    Limits *limits;
    Text start, end;
    int capture_count;
    struct {
        Text at;
        ptrdiff_t size;
    } captures[CAPTURES_MAX];
} Subject;

static void begin_subject(Subject *subject, lua_State *L, const char *text, size_t size) {
    subject->L = L;
    subject->limits = limits_of(L);
    subject->start = (Text)text;
    subject->end = (Text)text + size;
}

static inline int is_between(int byte, int low, int high) { return low <= byte && byte <= high; }

/* Whether a byte is in the class that `%name` stands for. */
static inline int is_in_class(int byte, int name) {
    int is_letter = is_between(byte | 32, 'a', 'z'), is_digit = is_between(byte, '0', '9'), is_in;
    switch (is_between(name, 'A', 'Z') ? name | 32 : name) {
    case 'a': is_in = is_letter; break;
    case 'c': is_in = byte < 32 || byte == 127; break;
    case 'd': is_in = is_digit; break;
    case 'l': is_in = is_between(byte, 'a', 'z'); break;
    case 'p': is_in = is_between(byte, 33, 126) && !is_letter && !is_digit; break;
    case 's': is_in = byte == ' ' || is_between(byte, '\t', '\r'); break;
    case 'u': is_in = is_between(byte, 'A', 'Z'); break;
    case 'w': is_in = is_letter || is_digit; break;
    case 'x': is_in = is_digit || is_between(byte | 32, 'a', 'f'); break;
    case 'z': is_in = byte == 0; break;
    default: return byte == name;
    }
    return name >= 'a' ? is_in : !is_in;
}

/* Whether a byte is in the set from the `[` at `set` to the `]` at `close`. */
static int is_in_set(int byte, Text set, Text close) {
    int is_negated = set[1] == '^', is_in = 0;
    for (Text at = set + 1 + is_negated; at < close && !is_in;) {
        if (at[0] == '%') {
            is_in = is_in_class(byte, at[1]);
            at += 2;
        } else if (at[1] == '-' && at + 2 < close) {
            is_in = is_between(byte, at[0], at[2]);
            at += 3;
        } else {
            is_in = byte == *at++;
        }
    }
    return is_in != is_negated;
}

/* Return the end of an item: a byte, a class or a set. */
static Text end_of_item(Subject *subject, Text item) {
    if (item[0] == '%') {
        if (!item[1]) luaL_error(subject->L, "malformed pattern (ends with '%%')");
        return item + 2;
    }
    if (item[0] != '[') return item + 1;
    Text first = item + 1 + (item[1] == '^'), at = first;
    for (; at == first || *at != ']'; at += at[0] == '%' && at[1] ? 2 : 1)
        if (!*at) luaL_error(subject->L, "malformed pattern (missing ']')");
    spend(subject->L, subject->limits, at - item);
    return at + 1;
}

static inline int item_matches(Subject *subject, Text at, Text item, Text item_end) {
    spend(subject->L, subject->limits, item_end - item);
    if (at >= subject->end) return 0;
    if (item[0] == '%') return is_in_class(*at, item[1]);
    if (item[0] == '[') return is_in_set(*at, item, item_end - 1);
    return item[0] == '.' || item[0] == *at;
}

static Text end_of_balanced(Subject *subject, Text at, Text pair) {
    if (!pair[0] || !pair[1]) luaL_error(subject->L, "unbalanced pattern");
    if (at >= subject->end || *at != pair[0]) return NULL;
    for (size_t open = 1; ++at < subject->end; spend(subject->L, subject->limits, 1)) {
        if (*at == pair[1]) open--;
        else if (*at == pair[0]) open++;
        if (!open) return at + 1;
    }
    return NULL;
}

static Text end_of_repeated_capture(Subject *subject, Text at, int number) {
    if (number < 0 || number >= subject->capture_count || subject->captures[number].size == CAPTURE_OPEN)
        luaL_error(subject->L, "invalid capture index");
    ptrdiff_t size = subject->captures[number].size;
    if (size == CAPTURE_POSITION || size > subject->end - at) return NULL;
    spend(subject->L, subject->limits, size / 8);
    return memcmp(subject->captures[number].at, at, size) ? NULL : at + size;
}

/* Return where the match of the rest of a pattern ends, or NULL. */
static Text match_rest(Subject *subject, Text at, Text pattern, int depth) {
    lua_State *L = subject->L;
    Text end;
    if (depth > MATCH_DEPTH_MAX) luaL_error(L, "pattern too complex");
    while (at && pattern[0]) {
        spend(L, subject->limits, 1);
        if (pattern[0] == '(') {
            int number = subject->capture_count++, is_position = pattern[1] == ')';
            if (number >= CAPTURES_MAX) luaL_error(L, "too many captures");
            subject->captures[number].at = at;
            subject->captures[number].size = is_position ? CAPTURE_POSITION : CAPTURE_OPEN;
            if (!(end = match_rest(subject, at, pattern + 1 + is_position, depth + 1))) subject->capture_count--;
            return end;
        }
        if (pattern[0] == ')') {
            int number = subject->capture_count - 1;
            while (number >= 0 && subject->captures[number].size != CAPTURE_OPEN) number--;
            if (number < 0) luaL_error(L, "invalid pattern capture");
            subject->captures[number].size = at - subject->captures[number].at;
            if (!(end = match_rest(subject, at, pattern + 1, depth + 1))) subject->captures[number].size = CAPTURE_OPEN;
            return end;
        }
        if (pattern[0] == '$' && !pattern[1]) return at == subject->end ? at : NULL;
        if (pattern[0] == '%' && pattern[1] == 'b') {
            at = end_of_balanced(subject, at, pattern + 2);
            pattern += 4;
            continue;
        }
        if (pattern[0] == '%' && pattern[1] == 'f') {
            Text set = pattern + 2;
            if (*set != '[') luaL_error(L, "missing '[' after '%%f' in pattern");
            pattern = end_of_item(subject, set);
            int before = at > subject->start ? at[-1] : 0, after = at < subject->end ? *at : 0;
            if (is_in_set(before, set, pattern - 1) || !is_in_set(after, set, pattern - 1)) return NULL;
            continue;
        }
        if (pattern[0] == '%' && is_between(pattern[1], '0', '9')) {
            at = end_of_repeated_capture(subject, at, pattern[1] - '1');
            pattern += 2;
            continue;
        }
        Text item = pattern, suffix = end_of_item(subject, item);
        pattern = suffix + 1;
        if (*suffix == '?') {
            if (item_matches(subject, at, item, suffix) && (end = match_rest(subject, at + 1, pattern, depth + 1)))
                return end;
        } else if (*suffix == '-') {
            while (!(end = match_rest(subject, at, pattern, depth + 1)) && item_matches(subject, at, item, suffix))
                at++;
            return end;
        } else if (*suffix == '*' || *suffix == '+') {
            ptrdiff_t count = 0;
            while (item_matches(subject, at + count, item, suffix)) count++;
            for (; count >= (*suffix == '+'); count--)
                if ((end = match_rest(subject, at + count, pattern, depth + 1))) return end;
            return NULL;
        } else {
            at = item_matches(subject, at, item, suffix) ? at + 1 : NULL;
            pattern = suffix;
        }
    }
    return at;
}

static Text match_at(Subject *subject, Text at, const char *pattern) {
    subject->capture_count = 0;
    spend(subject->L, subject->limits, 1);
    return match_rest(subject, at, (Text)pattern, 0);
}

/* Without captures, the first one is the whole match. */
static void push_capture(Subject *subject, int number, Text from, Text to) {
    lua_State *L = subject->L;
    if (number < subject->capture_count) {
        ptrdiff_t size = subject->captures[number].size;
        from = subject->captures[number].at;
        if (size == CAPTURE_OPEN) luaL_error(L, "unfinished capture");
        if (size == CAPTURE_POSITION) {
            lua_pushinteger(L, from - subject->start + 1);
            return;
        }
        to = from + size;
    } else if (number) {
        luaL_error(L, "invalid capture index");
    }
    spend(L, subject->limits, (to - from) / 8);
    lua_pushlstring(L, (const char *)from, to - from);
}

static int push_captures(Subject *subject, int count_min, Text from, Text to) {
    int count = subject->capture_count > count_min ? subject->capture_count : count_min;
    luaL_checkstack(subject->L, count, "too many captures");
    for (int number = 0; number < count; number++) push_capture(subject, number, from, to);
    return count;
}

static int find_plain(Subject *subject, Text at, const char *wanted, size_t size) {
    lua_State *L = subject->L;
    for (; size <= (size_t)(subject->end - at); at++) {
        if (size && !(at = memchr(at, wanted[0], subject->end - at - size + 1))) break;
        spend(L, subject->limits, 4 + size / 16);
        if (memcmp(at, wanted, size)) continue;
        lua_pushinteger(L, at - subject->start + 1);
        lua_pushinteger(L, at - subject->start + size);
        return 2;
    }
    lua_pushnil(L);
    return 1;
}

static int find_or_match(lua_State *L, int is_find) {
    size_t size, pattern_size;
    const char *text = luaL_checklstring(L, 1, &size), *pattern = luaL_checklstring(L, 2, &pattern_size);
    lua_Integer first = luaL_optinteger(L, 3, 1);
    Subject subject;
    begin_subject(&subject, L, text, size);
    if (first < 0) first += (lua_Integer)size + 1;
    Text at = first < 1 ? subject.start : (size_t)first > size ? subject.end : subject.start + first - 1;
    if (is_find && (lua_toboolean(L, 4) || !strpbrk(pattern, "^$*+?.([%-")))
        return find_plain(&subject, at, pattern, pattern_size);
    int is_anchored = pattern[0] == '^';
    for (Text last = is_anchored ? at : subject.end; at <= last; at++) {
        Text end = match_at(&subject, at, pattern + is_anchored);
        if (!end) continue;
        if (!is_find) return push_captures(&subject, 1, at, end);
        lua_pushinteger(L, at - subject.start + 1);
        lua_pushinteger(L, end - subject.start);
        return 2 + push_captures(&subject, 0, at, end);
    }
    lua_pushnil(L);
    return 1;
}

static int string_find(lua_State *L) { return find_or_match(L, 1); }
static int string_match(lua_State *L) { return find_or_match(L, 0); }

/* Upvalues: the subject, the pattern, and the offset at which to continue. */
static int next_match(lua_State *L) {
    size_t size;
    const char *text = lua_tolstring(L, lua_upvalueindex(1), &size), *pattern = lua_tostring(L, lua_upvalueindex(2));
    Subject subject;
    begin_subject(&subject, L, text, size);
    for (Text at = subject.start + lua_tointeger(L, lua_upvalueindex(3)); at <= subject.end; at++) {
        Text end = match_at(&subject, at, pattern);
        if (!end) continue;
        lua_pushinteger(L, end - subject.start + (end == at));
        lua_replace(L, lua_upvalueindex(3));
        return push_captures(&subject, 1, at, end);
    }
    return 0;
}

static int string_gmatch(lua_State *L) {
    luaL_checkstring(L, 1);
    luaL_checkstring(L, 2);
    lua_settop(L, 2);
    lua_pushinteger(L, 0);
    lua_pushcclosure(L, next_match, 3);
    return 1;
}

/* Append what replaces a match; the third argument of gsub says what that is. */
static void add_replacement(Subject *subject, luaL_Buffer *result, Text from, Text to) {
    lua_State *L = subject->L;
    if (lua_isstring(L, 3)) {
        size_t size;
        const char *text = lua_tolstring(L, 3, &size);
        for (size_t at = 0; at < size; at++) {
            spend(L, subject->limits, 1);
            /* After a final `%`, this reads the string's terminator and appends it, as Lua does. */
            if (text[at] != '%' || !is_between(text[++at], '0', '9')) {
                luaL_addchar(result, text[at]);
            } else if (text[at] == '0') {
                luaL_addlstring(result, (const char *)from, to - from);
            } else {
                push_capture(subject, text[at] - '1', from, to);
                luaL_addvalue(result);
            }
        }
        return;
    }
    spend(L, subject->limits, instruction_steps(subject->limits));
    if (lua_istable(L, 3)) {
        push_capture(subject, 0, from, to);
        lua_gettable(L, 3);
    } else {
        lua_pushvalue(L, 3);
        lua_call(L, push_captures(subject, 1, from, to), 1);
    }
    if (lua_isstring(L, -1)) {
        luaL_addvalue(result);
        return;
    }
    if (lua_toboolean(L, -1)) luaL_error(L, "invalid replacement value (a %s)", luaL_typename(L, -1));
    lua_pop(L, 1);
    luaL_addlstring(result, (const char *)from, to - from);
}

static int string_gsub(lua_State *L) {
    size_t size;
    const char *text = luaL_checklstring(L, 1, &size), *pattern = luaL_checkstring(L, 2);
    lua_Integer count = 0, count_max = lua_isnoneornil(L, 4) ? (lua_Integer)size + 1 : luaL_checkint(L, 4);
    luaL_argcheck(L, lua_isstring(L, 3) || lua_istable(L, 3) || lua_isfunction(L, 3), 3,
                  "string/function/table expected");
    /* Lua's buffer keeps up to ten pieces on the stack. */
    luaL_checkstack(L, 2 * LUA_MINSTACK, "gsub");
    int is_anchored = pattern[0] == '^';
    Subject subject;
    luaL_Buffer result;
    begin_subject(&subject, L, text, size);
    luaL_buffinit(L, &result);
    Text at = subject.start;
    while (count < count_max) {
        Text end = match_at(&subject, at, pattern + is_anchored);
        if (end) {
            count++;
            add_replacement(&subject, &result, at, end);
        }
        if (end && end > at) at = end;
        else if (at < subject.end) luaL_addchar(&result, *at++);
        else break;
        if (is_anchored) break;
    }
    luaL_addlstring(&result, (const char *)at, subject.end - at);
    luaL_pushresult(&result);
    lua_pushinteger(L, count);
    return 2;
}
