/* Lua 5.1's C API, from one of two libraries.

   With REDAN_STATIC_LUA, the system's static library is linked in, and its headers declare the API. Otherwise the build
   needs nothing of Lua: the package lupa contains Lua 5.1.5 and exports its functions, and `bind_lua` looks them up
   when the module is imported. This file then declares the part of the API that the host uses. Its numbers and
   structures are the binary interface of a Lua that was built with the default configuration.
   Reference: the Lua 5.1 manual, sections 3 and 4. */

#include <Python.h>

#ifdef REDAN_STATIC_LUA

#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>

#define IS_LUA_LINKED 1
static const char *bind_lua(const char *path) { return NULL; }

#else

#include <dlfcn.h>
#include <stddef.h>
#include <stdio.h>

#define IS_LUA_LINKED 0

enum { LUA_TNIL = 0, LUA_TBOOLEAN = 1, LUA_TNUMBER = 3, LUA_TSTRING, LUA_TTABLE, LUA_TFUNCTION, LUA_TTHREAD = 8 };
enum { LUA_YIELD = 1, LUA_ERRMEM = 4 };
enum { LUA_REGISTRYINDEX = -10000, GLOBALS_INDEX = -10002 };
enum { LUA_MULTRET = -1, LUA_MINSTACK = 20, LUA_GCSTEP = 5, LUA_MASKCOUNT = 8 };

typedef struct lua_State lua_State;
typedef double lua_Number;
typedef ptrdiff_t lua_Integer;
/* The host reads no field of this. Lua's takes 120 bytes. */
typedef struct { void *room[32]; } lua_Debug;
typedef int (*lua_CFunction)(lua_State *);
typedef void *(*lua_Alloc)(void *, void *, size_t, size_t);
typedef struct { const char *name; lua_CFunction function; } luaL_Reg;
typedef struct { char *end; int piece_count; lua_State *state; char bytes[BUFSIZ]; } luaL_Buffer;

/* Each function: its result, its name and its parameters. */
#define LUA_FUNCTIONS(F)                                                                                  \
    /* states, calls and coroutines */                                                                    \
    F(lua_State *, lua_newstate, lua_Alloc, void *)                                                       \
    F(void, lua_close, lua_State *)                                                                       \
    F(lua_Alloc, lua_getallocf, lua_State *, void **)                                                     \
    F(int, lua_gc, lua_State *, int, int)                                                                 \
    F(int, lua_sethook, lua_State *, void (*)(lua_State *, lua_Debug *), int, int)                        \
    F(int, lua_load, lua_State *, const char *(*)(lua_State *, void *, size_t *), void *, const char *)   \
    F(void, lua_call, lua_State *, int, int)                                                              \
    F(int, lua_cpcall, lua_State *, lua_CFunction, void *)                                                \
    F(int, lua_resume, lua_State *, int)                                                                  \
    F(int, lua_status, lua_State *)                                                                       \
    F(int, lua_getstack, lua_State *, int, lua_Debug *)                                                   \
    F(void, lua_setlevel, lua_State *, lua_State *)                                                       \
    F(void, lua_xmove, lua_State *, lua_State *, int)                                                     \
    /* the stack */                                                                                       \
    F(int, lua_gettop, lua_State *)                                                                       \
    F(void, lua_settop, lua_State *, int)                                                                 \
    F(int, lua_checkstack, lua_State *, int)                                                              \
    F(void, lua_insert, lua_State *, int)                                                                 \
    F(void, lua_remove, lua_State *, int)                                                                 \
    F(void, lua_replace, lua_State *, int)                                                                \
    /* making values */                                                                                   \
    F(void, lua_concat, lua_State *, int)                                                                 \
    F(void, lua_createtable, lua_State *, int, int)                                                       \
    F(void *, lua_newuserdata, lua_State *, size_t)                                                       \
    F(void, lua_pushboolean, lua_State *, int)                                                            \
    F(void, lua_pushcclosure, lua_State *, lua_CFunction, int)                                            \
    F(const char *, lua_pushfstring, lua_State *, const char *, ...)                                      \
    F(void, lua_pushinteger, lua_State *, lua_Integer)                                                    \
    F(void, lua_pushlightuserdata, lua_State *, void *)                                                   \
    F(void, lua_pushlstring, lua_State *, const char *, size_t)                                           \
    F(void, lua_pushnil, lua_State *)                                                                     \
    F(void, lua_pushnumber, lua_State *, lua_Number)                                                      \
    F(void, lua_pushstring, lua_State *, const char *)                                                    \
    F(void, lua_pushvalue, lua_State *, int)                                                              \
    /* reading values */                                                                                  \
    F(int, lua_iscfunction, lua_State *, int)                                                             \
    F(int, lua_isnumber, lua_State *, int)                                                                \
    F(int, lua_isstring, lua_State *, int)                                                                \
    F(int, lua_lessthan, lua_State *, int, int)                                                           \
    F(size_t, lua_objlen, lua_State *, int)                                                               \
    F(int, lua_rawequal, lua_State *, int, int)                                                           \
    F(int, lua_toboolean, lua_State *, int)                                                               \
    F(lua_CFunction, lua_tocfunction, lua_State *, int)                                                   \
    F(lua_Integer, lua_tointeger, lua_State *, int)                                                       \
    F(const char *, lua_tolstring, lua_State *, int, size_t *)                                            \
    F(lua_Number, lua_tonumber, lua_State *, int)                                                         \
    F(lua_State *, lua_tothread, lua_State *, int)                                                        \
    F(void *, lua_touserdata, lua_State *, int)                                                           \
    F(int, lua_type, lua_State *, int)                                                                    \
    F(const char *, lua_typename, lua_State *, int)                                                       \
    /* tables */                                                                                          \
    F(void, lua_getfield, lua_State *, int, const char *)                                                 \
    F(int, lua_getmetatable, lua_State *, int)                                                            \
    F(void, lua_gettable, lua_State *, int)                                                               \
    F(int, lua_next, lua_State *, int)                                                                    \
    F(void, lua_rawget, lua_State *, int)                                                                 \
    F(void, lua_rawgeti, lua_State *, int, int)                                                           \
    F(void, lua_rawset, lua_State *, int)                                                                 \
    F(void, lua_rawseti, lua_State *, int, int)                                                           \
    F(void, lua_setfield, lua_State *, int, const char *)                                                 \
    F(void, luaL_register, lua_State *, const char *, const luaL_Reg *)                                   \
    /* arguments and errors */                                                                            \
    F(int, lua_error, lua_State *)                                                                        \
    F(int, luaL_argerror, lua_State *, int, const char *)                                                 \
    F(lua_Integer, luaL_checkinteger, lua_State *, int)                                                   \
    F(const char *, luaL_checklstring, lua_State *, int, size_t *)                                        \
    F(lua_Number, luaL_checknumber, lua_State *, int)                                                     \
    F(void, luaL_checkstack, lua_State *, int, const char *)                                              \
    F(void, luaL_checktype, lua_State *, int, int)                                                        \
    F(int, luaL_error, lua_State *, const char *, ...)                                                    \
    F(lua_Integer, luaL_optinteger, lua_State *, int, lua_Integer)                                        \
    F(void, luaL_where, lua_State *, int)                                                                 \
    /* buffers */                                                                                         \
    F(void, luaL_addlstring, luaL_Buffer *, const char *, size_t)                                         \
    F(void, luaL_addvalue, luaL_Buffer *)                                                                 \
    F(void, luaL_buffinit, lua_State *, luaL_Buffer *)                                                    \
    F(void, luaL_pushresult, luaL_Buffer *)                                                               \
    /* libraries */                                                                                       \
    F(int, luaopen_base, lua_State *)                                                                     \
    F(int, luaopen_debug, lua_State *)                                                                    \
    F(int, luaopen_math, lua_State *)                                                                     \
    F(int, luaopen_string, lua_State *)                                                                   \
    F(int, luaopen_table, lua_State *)

#define DECLARE_POINTER(result, name, ...) static result (*name)(__VA_ARGS__);
LUA_FUNCTIONS(DECLARE_POINTER)

/* Find the functions in a shared library, which stays loaded. Return NULL, or what went wrong. */
static const char *bind_lua(const char *path) {
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (!library) return dlerror();
#define LOOK_UP(result, name, ...) if (!(name = dlsym(library, #name))) return "it does not export " #name;
    LUA_FUNCTIONS(LOOK_UP)
    return NULL;
}

/* The library does not export these shorthands. */
static inline int lua_upvalueindex(int position) { return GLOBALS_INDEX - position; }
static inline void lua_pop(lua_State *L, int count) { lua_settop(L, -1 - count); }
static inline void lua_newtable(lua_State *L) { lua_createtable(L, 0, 0); }
static inline void lua_getglobal(lua_State *L, const char *name) { lua_getfield(L, GLOBALS_INDEX, name); }
static inline void lua_pushcfunction(lua_State *L, lua_CFunction function) { lua_pushcclosure(L, function, 0); }
static inline void lua_pushliteral(lua_State *L, const char *text) { lua_pushstring(L, text); }
static inline int lua_isfunction(lua_State *L, int index) { return lua_type(L, index) == LUA_TFUNCTION; }
static inline int lua_isnil(lua_State *L, int index) { return lua_type(L, index) == LUA_TNIL; }
static inline int lua_isnoneornil(lua_State *L, int index) { return lua_type(L, index) <= LUA_TNIL; }
static inline int lua_istable(lua_State *L, int index) { return lua_type(L, index) == LUA_TTABLE; }
static inline int lua_isthread(lua_State *L, int index) { return lua_type(L, index) == LUA_TTHREAD; }
static inline const char *lua_tostring(lua_State *L, int index) { return lua_tolstring(L, index, NULL); }
static inline const char *luaL_checkstring(lua_State *L, int index) { return luaL_checklstring(L, index, NULL); }
static inline const char *luaL_typename(lua_State *L, int index) { return lua_typename(L, lua_type(L, index)); }
static inline int luaL_checkint(lua_State *L, int index) { return (int)luaL_checkinteger(L, index); }
static inline int luaL_optint(lua_State *L, int index, int absent) { return (int)luaL_optinteger(L, index, absent); }
static inline void luaL_addchar(luaL_Buffer *buffer, char byte) { luaL_addlstring(buffer, &byte, 1); }
static inline void luaL_argcheck(lua_State *L, int is_valid, int index, const char *problem) {
    if (!is_valid) luaL_argerror(L, index, problem);
}

#endif
