/* The limits of a Lua state: its memory, its pauses for the event loop, and how a script is stopped.

   Memory: every block comes from `allocate`. The first request above the limit stops the script.
   Pauses: a count hook, the allocator and our own loops (`spend`) read the clock, and call Python's `pause` once per
   millisecond. One instruction can take time in proportion to the memory in use, such as a comparison of two long
   strings, so the hook's interval shrinks as that memory grows, and whenever a pause comes late.
   Stopping: once `stop` is set, the allocator refuses everything and the hook raises a memory error at every
   instruction. Lua calls no xpcall handler for that kind of error, and a pcall gets no further than its next
   instruction. A stopped state must be closed, or revived (host.pyx).

   Lua raises errors with longjmp. Functions that say "may raise" must not be called while a local variable owns a
   Python reference. */

#include "lua_api.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { NOT_STOPPED, STOPPED_BY_CALLER, STOPPED_BY_MEMORY, STOPPED_BY_EXCEPTION };

#define PAUSE_INTERVAL_NS 1000000
#define LATE_NS 4000000
#define STEPS_PER_CLOCK_READ 20000 /* a step takes a few nanoseconds */
#define HOOK_INTERVAL_MAX 1000
#define HOOK_INTERVAL_BYTES ((size_t)1 << 29) /* the hook's interval times the memory in use */
#define SAMPLED_FROM 32                       /* Lua hashes all bytes of a shorter string */
#define BLOCK_OVERHEAD_BYTES 16               /* what malloc adds to a block */
#define SPARE_BYTES_MAX (512 << 10)           /* about what one cycle of the collector frees */
#ifdef __SANITIZE_ADDRESS__
#define SPARE_SIZE_MAX 0 /* the sanitizer would not see an access to a spare block, or past a block's size */
#else
#define SPARE_SIZE_MAX 376 /* closures, upvalues, small tables and short strings */
#endif

typedef struct {
    lua_State *running; /* the main thread or a coroutine; NULL while the state is created or closed */
    size_t used_bytes, used_bytes_max;
    size_t hook_above_bytes;    /* with more memory in use, the hook runs at the next instruction */
    size_t collect_above_bytes; /* with more memory in use, the hook collects garbage */
    int hook_interval;
    int doublings; /* of the interval, from 1, since a pause came late */
    int is_unprotected; /* Lua could not report a refused allocation now, and would end the process */
    int stop;
    int64_t steps_left, pause_at_ns;
    PyObject *pause;     /* borrowed; NULL: never pause */
    PyObject *exception; /* the first one that Python code raised */
    void *spare[SPARE_SIZE_MAX / 16 + 1]; /* lists of freed blocks, by `class_of` their size */
    size_t spare_bytes;
} Limits;

static void on_count(lua_State *L, lua_Debug *unused);

static inline Limits *limits_of(lua_State *L) {
    void *limits;
    lua_getallocf(L, &limits);
    return limits;
}

static inline int64_t monotonic_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

static void hook_next_instruction(Limits *limits) {
    if (limits->running) lua_sethook(limits->running, on_count, LUA_MASKCOUNT, 1);
}

static void stop_script(Limits *limits, int reason) {
    if (!limits->stop) limits->stop = reason;
    hook_next_instruction(limits);
}

/* Take Python's current exception, to be raised again when Lua has unwound. */
static void stop_for_exception(Limits *limits) {
    PyObject *type, *exception, *traceback;
    PyErr_Fetch(&type, &exception, &traceback);
    PyErr_NormalizeException(&type, &exception, &traceback);
    if (traceback) PyException_SetTraceback(exception, traceback);
    Py_XDECREF(type);
    Py_XDECREF(traceback);
    if (limits->exception) Py_XDECREF(exception);
    else limits->exception = exception;
    /* The exception may be the one that ends the greenlet, which must not be suspended again. */
    limits->pause = NULL;
    stop_script(limits, STOPPED_BY_EXCEPTION);
}

static void pause_if_due(Limits *limits) {
    limits->steps_left = STEPS_PER_CLOCK_READ;
    int64_t late_ns = monotonic_ns() - limits->pause_at_ns;
    if (!limits->pause || late_ns < 0) return;
    if (late_ns > LATE_NS) limits->doublings = 0;
    PyObject *result = PyObject_CallNoArgs(limits->pause);
    if (result) Py_DECREF(result);
    else stop_for_exception(limits);
    limits->pause_at_ns = monotonic_ns() + PAUSE_INTERVAL_NS;
}

/* May raise. */
static inline void raise_if_stopped(lua_State *L, Limits *limits) {
    if (limits->stop) lua_newuserdata(L, 0);
}

/* Account for work that the hook does not see. */
static inline void count_steps(Limits *limits, size_t steps) {
    if ((limits->steps_left -= (int64_t)steps) < 0) pause_if_due(limits);
}

/* The same, and may raise. */
static inline void spend(lua_State *L, Limits *limits, size_t steps) {
    count_steps(limits, steps);
    raise_if_stopped(L, limits);
}

#if !IS_LUA_LINKED
/* Without the hash of lua_strings.h, Lua may compare a new long string with thousands of similar ones. */
static inline void push_counted_string(lua_State *L, const char *text, size_t size) {
    if (size >= SAMPLED_FROM) count_steps(limits_of(L), STEPS_PER_CLOCK_READ / 4);
    lua_pushlstring(L, text, size);
}
#define lua_pushlstring push_counted_string
#endif

/* The steps to charge for an operation of unknown cost: as many as for one instruction. */
static inline size_t instruction_steps(Limits *limits) { return STEPS_PER_CLOCK_READ / limits->hook_interval; }

/* A small block has the largest size of its class, which is one of the sizes that malloc rounds up to anyway. */
static inline size_t class_of(size_t size) { return (size + 7) / 16; }
static inline size_t room_for(size_t size) { return size > SPARE_SIZE_MAX ? size : class_of(size) * 16 + 8; }

static inline void free_block(Limits *limits, void *block, size_t size) {
    if (!block) return;
    if (size > SPARE_SIZE_MAX || limits->spare_bytes >= SPARE_BYTES_MAX) return free(block);
    *(void **)block = limits->spare[class_of(size)];
    limits->spare[class_of(size)] = block;
    limits->spare_bytes += room_for(size);
}

static inline void *new_block(Limits *limits, size_t size) {
    void *block = size > SPARE_SIZE_MAX ? NULL : limits->spare[class_of(size)];
    if (!block) return malloc(room_for(size));
    limits->spare[class_of(size)] = *(void **)block;
    limits->spare_bytes -= room_for(size);
    return block;
}

static void free_spare_blocks(Limits *limits) {
    for (size_t size = 8; size <= SPARE_SIZE_MAX; size += 16)
        while (limits->spare[class_of(size)]) free(new_block(limits, size));
}

static void *allocate(void *context, void *block, size_t old_size, size_t size) {
    Limits *limits = context;
    size_t old_cost = block ? old_size + BLOCK_OVERHEAD_BYTES : 0;
    count_steps(limits, 16 + (size > old_size ? (size - old_size) / 8 : 0));
    if (size == 0) {
        free_block(limits, block, old_size);
        limits->used_bytes -= old_cost;
        return NULL;
    }
    size_t others = limits->used_bytes - old_cost + BLOCK_OVERHEAD_BYTES;
    if (size > old_size && !limits->is_unprotected) {
        if (size > limits->used_bytes_max || others + size > limits->used_bytes_max)
            stop_script(limits, STOPPED_BY_MEMORY);
        if (limits->stop) return NULL;
    }
    void *resized = old_size > SPARE_SIZE_MAX ? realloc(block, room_for(size)) : new_block(limits, size);
    if (resized && block && old_size <= SPARE_SIZE_MAX) {
        memcpy(resized, block, size < old_size ? size : old_size);
        free_block(limits, block, old_size);
    }
    if (!resized && size > old_size) {
        stop_script(limits, STOPPED_BY_MEMORY);
        return NULL;
    }
    limits->used_bytes = others + size;
    if (limits->used_bytes > limits->hook_above_bytes) hook_next_instruction(limits);
    return resized ? resized : block;
}

/* Make L the running thread, with a hook interval that suits the memory in use. */
static void set_running(lua_State *L, Limits *limits) {
    size_t used = limits->used_bytes, interval = HOOK_INTERVAL_BYTES / (used + 1);
    if (interval > (size_t)1 << limits->doublings) interval = (size_t)1 << limits->doublings++;
    limits->running = L;
    limits->hook_interval = interval > HOOK_INTERVAL_MAX ? HOOK_INTERVAL_MAX : interval ? (int)interval : 1;
    limits->hook_above_bytes = 2 * used < limits->collect_above_bytes ? 2 * used : limits->collect_above_bytes;
    lua_sethook(L, on_count, LUA_MASKCOUNT, limits->stop ? 1 : limits->hook_interval);
}

/* Lua 5.1 does not collect when an allocation fails, so garbage has to go before the limit is reached. May raise. */
static void collect_garbage(lua_State *L, Limits *limits) {
    /* The first cycle may be under way, and keeps what it has marked already. */
    for (int cycles = 0; cycles < 2 && !limits->stop; pause_if_due(limits)) cycles += lua_gc(L, LUA_GCSTEP, 16);
    size_t used = limits->used_bytes, most = limits->used_bytes_max;
    size_t half_of_rest = used < most ? (most - used) / 2 : 0;
    limits->collect_above_bytes = used + (half_of_rest > most / 8 ? half_of_rest : most / 8);
}

static void on_count(lua_State *L, lua_Debug *unused) {
    Limits *limits = limits_of(L);
    if (limits->used_bytes > limits->collect_above_bytes) collect_garbage(L, limits);
    pause_if_due(limits);
    set_running(L, limits);
    raise_if_stopped(L, limits);
}
