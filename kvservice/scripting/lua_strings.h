/* Makes Lua hash every byte of a string, as Redis's copy of Lua does, and convert strings of digits quickly.

   Lua 5.1 keeps all strings in one hash table, and hashes at most 32 bytes of each. Jobs that differ only in their id
   then share one bucket, and reading n of them takes n * n steps. Only the linker can replace that function, so this
   needs the static library. With the Lua of lupa (lua_api.h), Lua's own hash stays.

   The library has no public header for its internals. The structures below describe the beginning of those of
   Lua 5.1.5, the last release of 5.1. */

#ifdef REDAN_STATIC_LUA

#define BYTEWISE_MAX 256   /* up to this length the hash is that of Redis, and so is the order of `pairs` */
#define EXACT_DIGITS 15    /* a double holds every integer of this length */
#define WHITE_BITS 3
#define HIDDEN __attribute__((visibility("hidden")))

typedef struct StoredString {
    struct StoredString *next;
    unsigned char type, marked, is_reserved;
    unsigned int hash;
    size_t size;
    char text[];
} StoredString;

typedef struct {
    StoredString **buckets;
    uint32_t string_count;
    int bucket_count; /* a power of 2 */
    lua_Alloc allocate;
    void *context;
    unsigned char current_white;
} SharedState;

typedef struct {
    void *next;
    unsigned char type, marked, status;
    void *top, *base;
    SharedState *shared;
} Thread;

static unsigned int hash_of(const char *text, size_t size) {
    uint64_t wide = 0, word;
    unsigned int hash = (unsigned int)size;
    for (; size > BYTEWISE_MAX; size -= sizeof word) {
        memcpy(&word, text + size - sizeof word, sizeof word);
        wide = (wide ^ wide >> 32 ^ word) * 0x9E3779B97F4A7C15u;
    }
    hash ^= (unsigned int)(wide >> 32);
    while (size--) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[size];
    return hash;
}

static inline StoredString **bucket_of(SharedState *shared, unsigned int hash) {
    return &shared->buckets[hash & (shared->bucket_count - 1)];
}

HIDDEN StoredString *__real_luaS_newlstr(lua_State *L, const char *text, size_t size);

/* Return Lua's only copy of a string. May raise. */
HIDDEN StoredString *__wrap_luaS_newlstr(lua_State *L, const char *text, size_t size) {
    SharedState *shared = ((Thread *)L)->shared;
    /* The second condition would show a library that was built with other structures. */
    if (size < SAMPLED_FROM || shared->allocate != allocate) return __real_luaS_newlstr(L, text, size);
    unsigned int hash = hash_of(text, size);
    for (StoredString *old = *bucket_of(shared, hash); old; old = old->next) {
        if (old->hash != hash || old->size != size || memcmp(old->text, text, size)) continue;
        /* The collector may have found it unused, and not have freed it yet. */
        if (old->marked & WHITE_BITS & ~shared->current_white) old->marked ^= WHITE_BITS;
        return old;
    }
    /* Lua makes the string, which then moves from the bucket of Lua's hash to that of ours. */
    StoredString *made = __real_luaS_newlstr(L, text, size), **link = bucket_of(shared, made->hash);
    while (*link != made) link = &(*link)->next;
    *link = made->next;
    link = bucket_of(shared, made->hash = hash);
    made->next = *link;
    return *link = made;
}

HIDDEN int __real_luaO_str2d(const char *text, lua_Number *number);

/* Convert a string to a number. Most are arguments such as timestamps, for which strtod takes thousands of steps. */
HIDDEN int __wrap_luaO_str2d(const char *text, lua_Number *number) {
    int64_t value = 0;
    int count = 0;
    for (; count < EXACT_DIGITS && text[count] >= '0' && text[count] <= '9'; count++)
        value = 10 * value + (text[count] - '0');
    if (!count || text[count]) return __real_luaO_str2d(text, number);
    *number = (lua_Number)value;
    return 1;
}

/* The static library is compiled for programs, so it cannot refer to variables of another library. It uses these only
   in functions that no script can reach, such as `print`. */
HIDDEN FILE *__wrap_stdin, *__wrap_stdout, *__wrap_stderr;
extern FILE *__real_stdin, *__real_stdout, *__real_stderr;

__attribute__((constructor)) static void copy_standard_streams(void) {
    __wrap_stdin = __real_stdin;
    __wrap_stdout = __real_stdout;
    __wrap_stderr = __real_stderr;
}

#endif
