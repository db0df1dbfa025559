"""The Lua state in which engine.py runs scripts. host.pyi describes the interface.

The work is done in C (lua_host.h), because Lua's errors must not unwind through Cython's frames. lua_api.h says
which Lua library it uses.
"""

from cpython.ref cimport PyObject

import os
from importlib.util import find_spec

from kvservice.keyspace.pausing import pause
from kvservice.protocol.encoding import format_double
from kvservice.protocol.reply import OK, ErrorReply, PairsReply, SetReply, Status, Verbatim
from kvservice.scripting.values import BAD_ARGUMENTS, NO_ARGUMENTS, as_tables, error_reply_of, map_of


cdef extern from "lua_host.h":
    ctypedef struct lua_State

    ctypedef struct Limits:
        size_t used_bytes
        size_t used_bytes_max
        size_t collect_above_bytes
        int stop

    ctypedef struct State "Host":
        Limits limits
        lua_State* state

    bint IS_LUA_LINKED
    const char* bind_lua(const char* path)
    int host_open(State*, size_t, object sources, object services, object helpers) except -1
    object host_enter(State*, int, int, object text, double, object keys, object arguments, object call, object pause)
    void host_stop(State*)
    int host_close(State*, PyObject* pause) except -1
    void lua_settop(lua_State*, int)


# In the order of the first enum of lua_host.h.
cdef tuple HELPERS = (
    Status, ErrorReply, Verbatim, SetReply, PairsReply, OK, "text", format_double, error_reply_of, map_of, as_tables,
    NO_ARGUMENTS, BAD_ARGUMENTS,
)


cdef bind_lua_of_lupa():
    """Find Lua's functions in lupa's extension module. It is looked for only now, because pip builds elsewhere."""
    import lupa

    cdef const char* problem = "lupa.lua51 is not installed"
    if (spec := find_spec(".lua51", lupa.__name__)) is not None:
        problem = bind_lua(os.fsencode(spec.origin))
    if problem != NULL:
        raise ImportError(
            f"Redan needs the Lua 5.1 of the package lupa, but {os.fsdecode(problem)}. "
            "Install lupa from its wheel, or install liblua5.1-0-dev and build Redan again."
        )


IS_LUA_STATIC = IS_LUA_LINKED
if not IS_LUA_LINKED:
    bind_lua_of_lupa()


cdef class Host:
    """One Lua state."""

    cdef State host
    cdef dict services
    cdef bint is_entered

    def __cinit__(self, dict sources not None, dict services not None, size_t memory_bytes_max):
        self.services = dict(services)
        host_open(&self.host, memory_bytes_max, sources, self.services, HELPERS)

    def __dealloc__(self):
        host_close(&self.host, NULL)

    @property
    def used_bytes(self):
        return self.host.limits.used_bytes

    def enter(self, int entry, int number, bytes text not None, double seed, keys, arguments, call):
        if self.is_entered or self.host.limits.stop or self.host.state == NULL:
            raise RuntimeError("the Lua state is in use, stopped or closed")
        if type(keys) is not list:
            keys = list(keys)
        if type(arguments) is not list:
            arguments = list(arguments)
        self.is_entered = True
        try:
            return host_enter(&self.host, entry, number, text, seed, keys, arguments, call, pause)
        finally:
            self.is_entered = False

    def stop(self):
        host_stop(&self.host)

    def revive(self, int entry, list numbers not None, bint may_pause):
        if self.is_entered or self.host.state == NULL:
            raise RuntimeError("the Lua state is in use or closed")
        cdef Limits* limits = &self.host.limits
        cdef size_t most = limits.used_bytes_max
        limits.stop = 0
        # The error that has stopped a script is still on the stack.
        lua_settop(self.host.state, 0)
        # The state may be full, and the collector allocates too.
        limits.used_bytes_max = 2 * most
        self.is_entered = True
        try:
            host_enter(&self.host, entry, 0, b"", 0, numbers, [], None, pause if may_pause else bool)
        finally:
            self.is_entered = False
            limits.used_bytes_max = most
        limits.collect_above_bytes = (min(limits.used_bytes, most) + most) // 2

    def close(self, bint may_pause):
        if self.is_entered:
            raise RuntimeError("the Lua state is in use")
        cdef object between_slices = pause
        host_close(&self.host, <PyObject*>between_slices if may_pause else NULL)
