/* Replacements for those of Lua's library functions that could run for long without the count hook, or past the limits.

   They give the results and error messages of Lua 5.1. Every function may raise. A function that wraps one of Lua's has
   that one as its upvalue, and calls it in its own frame, so that errors name the script's line. */

#define SOURCE_PIECE_BYTES 1024

static int call_wrapped(lua_State *L) { return lua_tocfunction(L, lua_upvalueindex(1))(L); }

/* Repeating nothing allocates nothing, so no limit would see it. */
static int string_rep(lua_State *L) {
    if (lua_type(L, 1) == LUA_TSTRING && !lua_objlen(L, 1) && lua_isnumber(L, 2)) {
        lua_settop(L, 1);
        return 1;
    }
    return call_wrapped(L);
}

/* -- tables */

/* Upvalue: a C function, or nil for the operator `<`. */
static int counted_callback(lua_State *L) {
    Limits *limits = limits_of(L);
    spend(L, limits, instruction_steps(limits));
    if (lua_isnil(L, lua_upvalueindex(1))) {
        lua_pushboolean(L, lua_lessthan(L, 1, 2));
    } else {
        lua_pushvalue(L, lua_upvalueindex(1));
        lua_insert(L, 1);
        lua_call(L, 2, 1);
    }
    return 1;
}

static int call_with_counted_callback(lua_State *L) {
    lua_settop(L, 2);
    lua_pushcclosure(L, counted_callback, 1);
    return call_wrapped(L);
}

static int table_sort(lua_State *L) {
    int is_uncounted = lua_istable(L, 1) && (lua_isnoneornil(L, 2) || lua_iscfunction(L, 2));
    return is_uncounted ? call_with_counted_callback(L) : call_wrapped(L);
}

/* Also table.foreachi. */
static int table_foreach(lua_State *L) {
    return lua_iscfunction(L, 2) ? call_with_counted_callback(L) : call_wrapped(L);
}

static int length_of_table(lua_State *L) {
    luaL_checktype(L, 1, LUA_TTABLE);
    return (int)lua_objlen(L, 1);
}

static void move_element(lua_State *L, Limits *limits, int64_t from, int64_t to) {
    spend(L, limits, 8);
    lua_rawgeti(L, 1, (int)from);
    lua_rawseti(L, 1, (int)to);
}

/* Upvalue: the set of read-only tables, which all have a metatable. */
static int table_insert(lua_State *L) {
    int count = lua_gettop(L);
    int64_t last = (int64_t)length_of_table(L) + 1;
    if (count != 2 && count != 3) luaL_error(L, "wrong number of arguments to 'insert'");
    int64_t position = count == 3 ? luaL_checkint(L, 2) : last;
    if (lua_getmetatable(L, 1)) {
        lua_pushvalue(L, 1);
        lua_rawget(L, lua_upvalueindex(1));
        if (lua_toboolean(L, -1)) {
            lua_pushliteral(L, "Attempt to modify a readonly table");
            lua_error(L);
        }
        lua_settop(L, count);
    }
    for (; last > position; last--) move_element(L, limits_of(L), last - 1, last);
    lua_rawseti(L, 1, (int)position);
    return 0;
}

static int table_remove(lua_State *L) {
    int last = length_of_table(L), position = luaL_optint(L, 2, last);
    if (position < 1 || position > last) return 0;
    lua_rawgeti(L, 1, position);
    for (Limits *limits = limits_of(L); position < last; position++) move_element(L, limits, position + 1, position);
    lua_pushnil(L);
    lua_rawseti(L, 1, last);
    return 1;
}

/* -- coroutines: the limits have to know which one runs */

/* Return the state of a coroutine that cannot be resumed, or NULL. */
static const char *unresumable_state(lua_State *L, lua_State *coroutine) {
    lua_Debug frame;
    if (coroutine == L) return "running";
    if (lua_status(coroutine) == LUA_YIELD) return NULL;
    if (lua_status(coroutine)) return "dead";
    if (lua_getstack(coroutine, 0, &frame)) return "normal";
    return lua_gettop(coroutine) ? NULL : "dead";
}

/* Resume with the top `count` values. Return how many results replace them, or -1 for one error value. */
static int resume_coroutine(lua_State *L, lua_State *coroutine, int count) {
    Limits *limits = limits_of(L);
    const char *state = unresumable_state(L, coroutine);
    if (state) {
        lua_pushfstring(L, "cannot resume %s coroutine", state);
        return -1;
    }
    limits->is_unprotected = 1;
    int has_room = lua_checkstack(coroutine, count);
    limits->is_unprotected = 0;
    if (!has_room) luaL_error(L, "too many arguments to resume");
    lua_xmove(L, coroutine, count);
    lua_setlevel(L, coroutine);
    set_running(coroutine, limits);
    int status = lua_resume(coroutine, count);
    set_running(L, limits);
    /* Each switch restarts the hook's count. */
    spend(L, limits, STEPS_PER_CLOCK_READ + 1);
    int has_failed = status && status != LUA_YIELD;
    count = has_failed ? 1 : lua_gettop(coroutine);
    if (!lua_checkstack(L, count + 1)) luaL_error(L, "too many results to resume");
    lua_xmove(coroutine, L, count);
    return has_failed ? -1 : count;
}

static int coroutine_resume(lua_State *L) {
    luaL_argcheck(L, lua_isthread(L, 1), 1, "coroutine expected");
    int count = resume_coroutine(L, lua_tothread(L, 1), lua_gettop(L) - 1), values = count < 0 ? 1 : count;
    lua_pushboolean(L, count >= 0);
    lua_insert(L, -values - 1);
    return values + 1;
}

static int resume_wrapped(lua_State *L) {
    int count = resume_coroutine(L, lua_tothread(L, lua_upvalueindex(1)), lua_gettop(L));
    if (count >= 0) return count;
    if (lua_isstring(L, -1)) {
        luaL_where(L, 1);
        lua_insert(L, -2);
        lua_concat(L, 2);
    }
    return lua_error(L);
}

/* Upvalue: coroutine.create. */
static int coroutine_wrap(lua_State *L) {
    call_wrapped(L);
    lua_pushcclosure(L, resume_wrapped, 1);
    return 1;
}

/* -- compiling: the parser gets its source in pieces, with a chance to pause or stop before each */

typedef struct {
    const char *at;
    size_t left;
} Source;

static const char *next_source_piece(lua_State *L, void *context, size_t *size) {
    Source *source = context;
    spend(L, limits_of(L), STEPS_PER_CLOCK_READ + 1);
    *size = source->left < SOURCE_PIECE_BYTES ? source->left : SOURCE_PIECE_BYTES;
    source->at += *size;
    source->left -= *size;
    return source->at - *size;
}

/* Lua's loadstring, for sandbox.lua only. */
static int load_string(lua_State *L) {
    Source source;
    source.at = luaL_checklstring(L, 1, &source.left);
    if (!lua_load(L, next_source_piece, &source, luaL_checkstring(L, 2))) return 1;
    raise_if_stopped(L, limits_of(L));
    lua_pushnil(L);
    lua_insert(L, -2);
    return 2;
}
