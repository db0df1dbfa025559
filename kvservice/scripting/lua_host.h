/* A Lua state with the sandbox in it, and the calls between it and Python. host.pyx is its Python face.

   This is C and not Cython because Lua raises errors with longjmp, which would skip Cython's cleanup. Lua is entered
   only through lua_cpcall, so no jump leaves this file. No local variable owns a Python reference across a call that
   may raise: a reply that is being pushed is owned by the Host.
   Reference: "Data type conversion" in the Redis manual of scripts; values.py has the rarer conversions. */

#include "lua_limits.h"

#include "lua_binary.h"
#include "lua_codecs.h"
#include "lua_library.h"
#include "lua_patterns.h"
#include "lua_strings.h"

#ifdef __GLIBC__
#include <malloc.h>
#endif

#define REPLY_DEPTH_MAX 350
#define REPLY_VALUE_BYTES 40 /* about what Python needs for a value in a list; twice as much for a list */
#define TRIM_ABOVE_BYTES (16 << 20)

/* The Python objects that `Host.helpers` holds, in this order. */
enum {
    STATUS_TYPE, ERROR_TYPE, VERBATIM_TYPE, SET_TYPE, PAIRS_TYPE, OK_REPLY, TEXT_NAME, FORMAT_DOUBLE, ERROR_REPLY_OF,
    MAP_OF, AS_TABLES, NO_ARGUMENTS_REPLY, BAD_ARGUMENTS_REPLY
};

/* The fields that give a returned table a meaning. Their names stay on the stack while a reply is read. */
enum { ERR_FIELD = 1, OK_FIELD, DOUBLE_FIELD, BIG_NUMBER_FIELD, VERBATIM_FIELD, FORMAT_FIELD, STRING_FIELD, MAP_FIELD,
       SET_FIELD, FIELD_COUNT = SET_FIELD };
static const char *const FIELD_NAMES[] = {
    "err", "ok", "double", "big_number", "verbatim_string", "format", "string", "map", "set",
};

typedef struct {
    Limits limits; /* first, so that the allocator's context leads to the Host */
    lua_State *state;
    int protocol;
    size_t reply_bytes_left;
    /* Borrowed. The second row is valid during one call of `host_enter`. */
    PyObject *helpers, *services, *sources;
    PyObject *call, *text, *keys, *arguments;
    int entry, number;
    double seed;
    /* Owned. */
    PyObject *reply, *converted, *result;
} Host;

static inline Host *host_of(lua_State *L) { return (Host *)limits_of(L); }
static inline PyObject *helper(Host *host, int which) { return PyTuple_GET_ITEM(host->helpers, which); }
static inline int has_type(Host *host, PyObject *object, int which) {
    return (PyObject *)Py_TYPE(object) == helper(host, which);
}

/* Call a helper and release its argument, which may be NULL after an exception. */
static PyObject *apply_helper(Host *host, int which, PyObject *argument) {
    PyObject *result = argument ? PyObject_CallOneArg(helper(host, which), argument) : NULL;
    Py_XDECREF(argument);
    return result;
}

/* The memory limit also bounds one reply in either direction, with each repetition of a value counted. Return 0 if the
   script is stopped. */
static int take_reply_bytes(Host *host, size_t size) {
    count_steps(&host->limits, size / 2);
    if (size > host->reply_bytes_left) stop_script(&host->limits, STOPPED_BY_MEMORY);
    else host->reply_bytes_left -= size;
    return !host->limits.stop;
}

/* -- from Python to Lua; all of these may raise */

/* Give a new reference to the Host, so that it survives a Lua error. NULL stops the script. */
static PyObject *hold(lua_State *L, Host *host, PyObject **owner, PyObject *object) {
    if (!object) stop_for_exception(&host->limits);
    Py_XSETREF(*owner, object);
    raise_if_stopped(L, &host->limits);
    return object;
}

static void push_bytes(lua_State *L, Host *host, PyObject *text) {
    if (!PyBytes_Check(text)) hold(L, host, &host->converted, PyErr_Format(PyExc_TypeError, "%R is no reply", text));
    take_reply_bytes(host, REPLY_VALUE_BYTES + PyBytes_GET_SIZE(text));
    raise_if_stopped(L, &host->limits);
    lua_pushlstring(L, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text));
}

static void push_integer(lua_State *L, Host *host, PyObject *integer) {
    double number = PyLong_AsDouble(integer);
    if (number == -1 && PyErr_Occurred()) hold(L, host, &host->converted, NULL);
    lua_pushnumber(L, number);
}

/* Push what values.as_tables returned, in which lists and dicts stand for tables. */
static void push_converted(lua_State *L, Host *host, PyObject *value) {
    PyObject *key, *element;
    luaL_checkstack(L, 4, "nested reply");
    spend(L, &host->limits, 16);
    if (value == Py_None) lua_pushnil(L);
    else if (PyBool_Check(value)) lua_pushboolean(L, value == Py_True);
    else if (PyLong_Check(value)) push_integer(L, host, value);
    else if (PyFloat_Check(value)) lua_pushnumber(L, PyFloat_AS_DOUBLE(value));
    else if (PyList_Check(value)) {
        lua_newtable(L);
        for (Py_ssize_t at = 0; at < PyList_GET_SIZE(value); at++) {
            push_converted(L, host, PyList_GET_ITEM(value, at));
            lua_rawseti(L, -2, (int)at + 1);
        }
    } else if (PyDict_Check(value)) {
        lua_newtable(L);
        for (Py_ssize_t at = 0; PyDict_Next(value, &at, &key, &element); lua_rawset(L, -3)) {
            push_converted(L, host, key);
            push_converted(L, host, element);
        }
    } else push_bytes(L, host, value);
}

/* Push a table whose field is the text of a Status or an ErrorReply. */
static void push_line(lua_State *L, Host *host, PyObject *reply, const char *field, int field_count) {
    lua_createtable(L, 0, field_count);
    push_bytes(L, host, hold(L, host, &host->converted, PyObject_GetAttr(reply, helper(host, TEXT_NAME))));
    lua_setfield(L, -2, field);
}

static void push_reply(lua_State *L, Host *host, PyObject *reply, int protocol) {
    if (PyBytes_CheckExact(reply)) {
        push_bytes(L, host, reply);
    } else if (PyLong_CheckExact(reply)) {
        push_integer(L, host, reply);
    } else if (has_type(host, reply, STATUS_TYPE)) {
        push_line(L, host, reply, "ok", 1);
    } else if (protocol == 2 && reply == Py_None) {
        lua_pushboolean(L, 0);
    } else if (protocol == 2 && PyFloat_CheckExact(reply)) {
        push_bytes(L, host, hold(L, host, &host->converted, PyObject_CallOneArg(helper(host, FORMAT_DOUBLE), reply)));
    } else if (protocol == 2 &&
               (PyList_CheckExact(reply) || has_type(host, reply, SET_TYPE) || has_type(host, reply, PAIRS_TYPE))) {
        luaL_checkstack(L, 4, "nested reply");
        lua_createtable(L, (int)PyList_GET_SIZE(reply), 0);
        for (Py_ssize_t at = 0; at < PyList_GET_SIZE(reply); at++) {
            spend(L, &host->limits, 4);
            push_reply(L, host, PyList_GET_ITEM(reply, at), protocol);
            lua_rawseti(L, -2, (int)at + 1);
        }
    } else if (protocol == 2 && PyDict_CheckExact(reply)) {
        PyObject *pair[2];
        int count = 0;
        luaL_checkstack(L, 4, "nested reply");
        lua_createtable(L, 2 * (int)PyDict_GET_SIZE(reply), 0);
        for (Py_ssize_t at = 0; PyDict_Next(reply, &at, &pair[0], &pair[1]);)
            for (int half = 0; half < 2; half++) {
                push_reply(L, host, pair[half], protocol);
                lua_rawseti(L, -2, ++count);
            }
    } else {
        hold(L, host, &host->converted, PyObject_CallFunction(helper(host, AS_TABLES), "Oi", reply, protocol));
        push_converted(L, host, host->converted);
    }
}

/* -- from Lua to Python; none of these raises. NULL means an exception, or that the script is stopped. */

static PyObject *bytes_at(lua_State *L, int index) {
    size_t size;
    const char *text = lua_tolstring(L, index, &size);
    return PyBytes_FromStringAndSize(text, size);
}

static PyObject *argument_at(lua_State *L, Host *host, int index) {
    if (lua_type(L, index) == LUA_TSTRING) return bytes_at(L, index);
    double number = lua_tonumber(L, index);
    if (!(fabs(number) < 0x1p53) || floor(number) != number)
        return apply_helper(host, FORMAT_DOUBLE, PyFloat_FromDouble(number));
    char digits[24], *end = digits + sizeof digits, *first = digits_before(end, (int64_t)number);
    return PyBytes_FromStringAndSize(first, end - first);
}

/* Pass the arguments of the running C function to a Python function, as a command, and return its reply. */
static PyObject *reply_to_arguments(lua_State *L, Host *host, PyObject *function, int protocol) {
    int count = lua_gettop(L);
    size_t size = 0;
    if (!count) return Py_NewRef(helper(host, NO_ARGUMENTS_REPLY));
    for (int index = 1; index <= count; index++) {
        int type = lua_type(L, index);
        if (type == LUA_TSTRING) size += lua_objlen(L, index);
        else if (type != LUA_TNUMBER) return Py_NewRef(helper(host, BAD_ARGUMENTS_REPLY));
    }
    /* Lua stores a string once however often it is passed, and Python each time. */
    if (size > host->limits.used_bytes_max) stop_script(&host->limits, STOPPED_BY_MEMORY);
    if (host->limits.stop) return Py_NewRef(Py_None);
    PyObject *given[2] = {PyList_New(count), PyLong_FromLong(protocol)}, *reply = NULL;
    int index = 0;
    for (PyObject *argument; given[0] && index < count && (argument = argument_at(L, host, index + 1)); index++)
        PyList_SET_ITEM(given[0], index, argument);
    if (index == count) reply = PyObject_Vectorcall(function, given, 2, NULL);
    Py_XDECREF(given[0]);
    Py_DECREF(given[1]);
    return reply;
}

static PyObject *pop_bytes(lua_State *L, Host *host) {
    PyObject *text = take_reply_bytes(host, lua_objlen(L, -1)) ? bytes_at(L, -1) : NULL;
    lua_pop(L, 1);
    return text;
}

/* Push a field of the table on top of the stack if it has this type, and tell whether it does. */
static int push_field(lua_State *L, int field, int type) {
    lua_pushvalue(L, field);
    lua_rawget(L, -2);
    if (lua_type(L, -1) == type) return 1;
    lua_pop(L, 1);
    return 0;
}

static PyObject *pop_reply(lua_State *L, Host *host, int depth);

/* Move the top value into a list. On failure, release the list and return NULL. */
static PyObject *pop_into(lua_State *L, Host *host, PyObject *list, int depth) {
    PyObject *element = list ? pop_reply(L, host, depth) : NULL;
    if (!element || PyList_Append(list, element)) Py_CLEAR(list);
    Py_XDECREF(element);
    return list;
}

/* Return the keys of the table on top of the stack, each followed by its value if that is wanted. */
static PyObject *list_of_pairs(lua_State *L, Host *host, int with_values, int depth) {
    PyObject *list = PyList_New(0);
    for (lua_pushnil(L); list && lua_next(L, -2);) {
        lua_pushvalue(L, -2);
        list = pop_into(L, host, list, depth + 1);
        if (with_values) list = pop_into(L, host, list, depth + 1);
        else lua_pop(L, 1);
    }
    return list;
}

/* May leave values on the stack. */
static PyObject *reply_of_table(lua_State *L, Host *host, int depth) {
    int table = lua_gettop(L);
    if (push_field(L, ERR_FIELD, LUA_TSTRING)) return apply_helper(host, ERROR_REPLY_OF, pop_bytes(L, host));
    if (push_field(L, OK_FIELD, LUA_TSTRING)) {
        if (lua_objlen(L, -1) == 2 && !memcmp(lua_tostring(L, -1), "OK", 2)) return Py_NewRef(helper(host, OK_REPLY));
        return apply_helper(host, STATUS_TYPE, pop_bytes(L, host));
    }
    if (push_field(L, DOUBLE_FIELD, LUA_TNUMBER)) return PyFloat_FromDouble(lua_tonumber(L, -1));
    if (push_field(L, BIG_NUMBER_FIELD, LUA_TSTRING)) return pop_bytes(L, host);
    if (push_field(L, VERBATIM_FIELD, LUA_TTABLE) && push_field(L, FORMAT_FIELD, LUA_TSTRING)) {
        lua_pop(L, 1);
        if (push_field(L, STRING_FIELD, LUA_TSTRING)) return apply_helper(host, VERBATIM_TYPE, pop_bytes(L, host));
    }
    lua_settop(L, table);
    if (depth > REPLY_DEPTH_MAX)
        return apply_helper(host, ERROR_REPLY_OF, PyBytes_FromString("ERR reached lua stack limit"));
    count_steps(&host->limits, instruction_steps(&host->limits));
    if (push_field(L, MAP_FIELD, LUA_TTABLE)) return apply_helper(host, MAP_OF, list_of_pairs(L, host, 1, depth));
    if (push_field(L, SET_FIELD, LUA_TTABLE)) return apply_helper(host, SET_TYPE, list_of_pairs(L, host, 0, depth));
    PyObject *list = PyList_New(0);
    for (int position = 1; list && (lua_rawgeti(L, table, position), !lua_isnil(L, -1)); position++)
        list = pop_into(L, host, list, depth + 1);
    return list;
}

static PyObject *pop_reply(lua_State *L, Host *host, int depth) {
    int below = lua_gettop(L) - 1, type = lua_type(L, -1);
    PyObject *reply;
    if (!take_reply_bytes(host, type == LUA_TTABLE ? 2 * REPLY_VALUE_BYTES : REPLY_VALUE_BYTES)) {
        reply = NULL;
    } else if (type == LUA_TSTRING) {
        reply = pop_bytes(L, host);
    } else if (type == LUA_TNUMBER) {
        /* A number that has no integer part in 64 bits becomes the smallest one, as in Redis on x86. */
        double number = lua_tonumber(L, -1);
        reply = PyLong_FromLongLong(fabs(number) < 0x1p63 ? (int64_t)number : INT64_MIN);
    } else if (type == LUA_TTABLE) {
        reply = reply_of_table(L, host, depth);
    } else if (type == LUA_TBOOLEAN && host->protocol == 3) {
        reply = PyBool_FromLong(lua_toboolean(L, -1));
    } else {
        reply = type == LUA_TBOOLEAN && lua_toboolean(L, -1) ? PyLong_FromLong(1) : Py_NewRef(Py_None);
    }
    lua_settop(L, below);
    return reply;
}

/* -- what the sandbox calls */

/* Call Python and push its reply; tell whether that is an error. May raise. */
static int call_python(lua_State *L, Host *host, PyObject *function, int protocol) {
    PyObject *reply = hold(L, host, &host->reply, reply_to_arguments(L, host, function, protocol));
    int is_error = has_type(host, reply, ERROR_TYPE);
    lua_settop(L, 0); /* the arguments may fill all of the stack that a C function can have */
    host->reply_bytes_left = host->limits.used_bytes_max;
    if (is_error) {
        push_line(L, host, reply, "err", 2);
        lua_pushboolean(L, 1);
        lua_setfield(L, -2, "ignore_error_stats_update");
    } else {
        push_reply(L, host, reply, protocol);
    }
    Py_CLEAR(host->reply);
    Py_CLEAR(host->converted);
    spend(L, &host->limits, STEPS_PER_CLOCK_READ + 1);
    return is_error;
}

static int redis_call(lua_State *L) {
    Host *host = host_of(L);
    return call_python(L, host, host->call, host->protocol) ? lua_error(L) : 1;
}

static int redis_pcall(lua_State *L) {
    Host *host = host_of(L);
    call_python(L, host, host->call, host->protocol);
    return 1;
}

/* Upvalue: a function of `Host.services`, as a light userdata. */
static int call_service(lua_State *L) {
    call_python(L, host_of(L), lua_touserdata(L, lua_upvalueindex(1)), 2);
    return 1;
}

static int set_protocol(lua_State *L) {
    host_of(L)->protocol = luaL_checkint(L, 1);
    return 0;
}

/* -- creating the state */

static void set_function(lua_State *L, const char *name, lua_CFunction function, int upvalue_count) {
    lua_pushcclosure(L, function, upvalue_count);
    lua_setfield(L, -2, name);
}

static void set_wrapper(lua_State *L, const char *name, lua_CFunction wrapper, const char *library,
                        const char *wrapped) {
    lua_getglobal(L, library);
    lua_getfield(L, -1, wrapped);
    lua_remove(L, -2);
    set_function(L, name, wrapper, 1);
}

/* Push the table that lua/sandbox.lua calls `host`. */
static void push_host_table(lua_State *L, Host *host) {
    static const luaL_Reg functions[] = {
        {"call", redis_call},    {"pcall", redis_pcall},       {"set_protocol", set_protocol},
        {"loadstring", load_string}, {"json_functions", json_functions}, {"msgpack_pack", msgpack_pack},
        {"msgpack_unpack", msgpack_unpack}, {"struct_functions", struct_functions}, {NULL, NULL},
    };
    static const luaL_Reg pattern_functions[] = {
        {"find", string_find}, {"match", string_match}, {"gmatch", string_gmatch}, {"gfind", string_gmatch},
        {"gsub", string_gsub}, {NULL, NULL},
    };
    PyObject *name, *service;
    lua_newtable(L);
    int table = lua_gettop(L);
    luaL_register(L, NULL, functions);
    for (Py_ssize_t at = 0; PyDict_Next(host->services, &at, &name, &service);) {
        lua_pushlightuserdata(L, service);
        set_function(L, PyBytes_AS_STRING(name), call_service, 1);
    }
    lua_newtable(L);
    lua_setfield(L, table, "read_only");

    lua_newtable(L);
    luaL_register(L, NULL, BIT_FUNCTIONS);
    lua_setfield(L, table, "bit");

    lua_newtable(L);
    luaL_register(L, NULL, pattern_functions);
    set_wrapper(L, "rep", string_rep, "string", "rep");
    lua_setfield(L, table, "string");

    lua_newtable(L);
    lua_getfield(L, table, "read_only");
    set_function(L, "insert", table_insert, 1);
    set_function(L, "remove", table_remove, 0);
    set_wrapper(L, "sort", table_sort, "table", "sort");
    set_wrapper(L, "foreach", table_foreach, "table", "foreach");
    set_wrapper(L, "foreachi", table_foreach, "table", "foreachi");
    lua_setfield(L, table, "table");

    lua_newtable(L);
    set_function(L, "resume", coroutine_resume, 0);
    set_wrapper(L, "wrap", coroutine_wrap, "coroutine", "create");
    lua_setfield(L, table, "coroutine");
}

static int run_entry(lua_State *L);

/* Leaves run_entry in the registry, at the key `host`. Its upvalues are the field names and the sandbox's entries. */
static int open_sandbox(lua_State *L) {
    /* The libraries io, os and package are never opened. The sandbox keeps `debug` to itself. */
    const lua_CFunction libraries[] = {luaopen_base, luaopen_string, luaopen_table, luaopen_math, luaopen_debug};
    /* lua_resume makes these strings where it could not report a failed allocation, so they must exist already. */
    static const char *const messages[] = {"C stack overflow", "error in error handling"};
    Host *host = host_of(L);
    for (size_t at = 0; at < sizeof libraries / sizeof *libraries; at++) {
        lua_pushcfunction(L, libraries[at]);
        lua_call(L, 0, 0);
    }
    for (size_t at = 0; at < sizeof messages / sizeof *messages; at++) {
        lua_pushboolean(L, 1);
        lua_setfield(L, LUA_REGISTRYINDEX, messages[at]);
    }
    luaL_checkstack(L, 2 * LUA_MINSTACK, "sandbox");
    lua_pushlightuserdata(L, host);
    for (int field = 0; field < FIELD_COUNT; field++) lua_pushstring(L, FIELD_NAMES[field]);
    push_converted(L, host, host->sources);
    lua_pushcfunction(L, load_string);
    lua_getfield(L, -2, "sandbox");
    lua_pushliteral(L, "=redan");
    lua_call(L, 2, 2);
    if (lua_isnil(L, -2)) lua_error(L);
    lua_pop(L, 1);
    lua_insert(L, -2);
    push_host_table(L, host);
    lua_call(L, 2, 1);
    lua_pushcclosure(L, run_entry, FIELD_COUNT + 1);
    lua_rawset(L, LUA_REGISTRYINDEX);
    return 0;
}

/* -- running */

static int run_entry(lua_State *L) {
    Host *host = host_of(L);
    for (int field = 1; field <= FIELD_COUNT; field++) lua_pushvalue(L, lua_upvalueindex(field));
    lua_rawgeti(L, lua_upvalueindex(FIELD_COUNT + 1), host->entry);
    lua_pushinteger(L, host->number);
    push_bytes(L, host, host->text);
    lua_pushnumber(L, host->seed);
    push_reply(L, host, host->keys, 2);
    push_reply(L, host, host->arguments, 2);
    lua_call(L, 5, 2);
    int has_succeeded = lua_toboolean(L, -2);
    /* Reading the reply must not raise, so the stack grows now. A level of nesting takes at most five slots. */
    if (lua_istable(L, -1)) luaL_checkstack(L, 5 * REPLY_DEPTH_MAX + LUA_MINSTACK, "nested reply");
    host->reply_bytes_left = host->limits.used_bytes_max;
    PyObject *result = pop_reply(L, host, 1);
    if (result && !has_succeeded) Py_SETREF(result, PySequence_Tuple(result));
    if (!result && PyErr_Occurred()) stop_for_exception(&host->limits);
    host->result = result;
    return 0;
}

static int call_entry(lua_State *L) {
    lua_rawget(L, LUA_REGISTRYINDEX);
    lua_call(L, 0, 0);
    return 0;
}

static void start_clock(Host *host, PyObject *pause) {
    host->limits.pause = pause;
    host->limits.pause_at_ns = monotonic_ns() + PAUSE_INTERVAL_NS;
}

/* Raise the exception that Python code raised while Lua ran, if there was one; return -1 then. */
static int reraise(Host *host) {
    PyObject *exception = host->limits.exception;
    host->limits.pause = NULL;
    if (!exception) return 0;
    host->limits.exception = NULL;
    PyErr_Restore(Py_NewRef((PyObject *)Py_TYPE(exception)), exception, PyException_GetTraceback(exception));
    return -1;
}

/* Run a function in protected mode. Return -1 with an exception, unless it has succeeded or the caller stopped it. */
static int run_protected(Host *host, lua_CFunction function) {
    lua_State *L = host->state;
    host->reply_bytes_left = host->limits.used_bytes_max;
    set_running(L, &host->limits);
    int status = lua_cpcall(L, function, host);
    Py_CLEAR(host->reply);
    Py_CLEAR(host->converted);
    if (status || host->limits.stop) Py_CLEAR(host->result);
    if (reraise(host)) return -1;
    if (host->limits.stop == STOPPED_BY_MEMORY || (status == LUA_ERRMEM && !host->limits.stop)) {
        PyErr_NoMemory();
        return -1;
    }
    if (!status || host->limits.stop) return 0;
    const char *message = lua_type(L, -1) == LUA_TSTRING ? lua_tostring(L, -1) : "";
    PyErr_Format(PyExc_RuntimeError, "the Lua sandbox failed: %s", message);
    lua_settop(L, 0);
    return -1;
}

static int host_open(Host *host, size_t memory_bytes_max, PyObject *sources, PyObject *services, PyObject *helpers) {
    host->sources = sources;
    host->services = services;
    host->helpers = helpers;
    host->limits.used_bytes_max = memory_bytes_max;
    host->limits.collect_above_bytes = memory_bytes_max / 2;
    if (!(host->state = lua_newstate(allocate, &host->limits))) {
        free_spare_blocks(&host->limits);
        PyErr_NoMemory();
        return -1;
    }
    return run_protected(host, open_sandbox);
}

static PyObject *host_enter(Host *host, int entry, int number, PyObject *text, double seed, PyObject *keys,
                            PyObject *arguments, PyObject *call, PyObject *pause) {
    host->entry = entry;
    host->number = number;
    host->text = text;
    host->seed = seed;
    host->keys = keys;
    host->arguments = arguments;
    host->call = call;
    host->protocol = 2;
    start_clock(host, pause);
    if (run_protected(host, call_entry)) return NULL;
    PyObject *result = host->result;
    host->result = NULL;
    return result ? result : Py_NewRef(Py_None);
}

static void host_stop(Host *host) { stop_script(&host->limits, STOPPED_BY_CALLER); }

/* Free the state. With a `pause`, a large one is freed in slices. */
static int host_close(Host *host, PyObject *pause) {
    lua_State *L = host->state;
    if (!L) return 0;
    int is_large = host->limits.used_bytes > TRIM_ABOVE_BYTES;
    host->state = host->limits.running = NULL;
    start_clock(host, pause);
    lua_close(L);
    free_spare_blocks(&host->limits);
#ifdef __GLIBC__
    /* Keys are not stored in these blocks, so they would stay resident without being used again. */
    if (is_large) malloc_trim(0);
#endif
    return reraise(host);
}
