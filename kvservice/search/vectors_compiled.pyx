# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Distances between vectors, computed with vector instructions. search/vectors has the rules.

The loops use the compiler's vector types of 16 bytes, which become SSE2 or NEON on every 64-bit processor. They keep
four independent sums, so that the speed of memory is the limit and wider instructions would gain little.
"""

from cpython.bytes cimport PyBytes_AS_STRING
from libc.math cimport INFINITY, sqrt

cdef extern from *:
    """
    #include <string.h>

    /* Defines a function that adds up two terms of the elements x of a and y of b. */
    #define REDAN_SUMS(name, type, first, second) \\
    static void name(const char *a, const char *b, Py_ssize_t size, double *sums) { \\
        typedef type lanes __attribute__((vector_size(16))); \\
        lanes x, y, one[4] = {{0}}, two[4] = {{0}}; \\
        Py_ssize_t at = 0; \\
        for (; at + 64 <= size; at += 64) { \\
            __builtin_prefetch((const void *)((size_t)b + at + 2048)); \\
            _Pragma("GCC unroll 4") \\
            for (int k = 0; k < 4; k++) { \\
                memcpy(&x, a + at + 16 * k, 16); \\
                memcpy(&y, b + at + 16 * k, 16); \\
                one[k] += first; \\
                two[k] += second; \\
            } \\
        } \\
        x = one[0] + one[1] + one[2] + one[3]; \\
        y = two[0] + two[1] + two[2] + two[3]; \\
        sums[0] = sums[1] = 0; \\
        for (size_t k = 0; k < 16 / sizeof(type); k++) { sums[0] += x[k]; sums[1] += y[k]; } \\
        for (; at < size; at += sizeof(type)) { \\
            type x, y; \\
            memcpy(&x, a + at, sizeof x); \\
            memcpy(&y, b + at, sizeof y); \\
            sums[0] += first; \\
            sums[1] += second; \\
        } \\
    }
    REDAN_SUMS(squares_32, float, (x - y) * (x - y), 0)
    REDAN_SUMS(squares_64, double, (x - y) * (x - y), 0)
    REDAN_SUMS(products_32, float, x * y, y * y)
    REDAN_SUMS(products_64, double, x * y, y * y)
    """
    void squares_32(const char*, const char*, Py_ssize_t, double*) noexcept
    void squares_64(const char*, const char*, Py_ssize_t, double*) noexcept
    void products_32(const char*, const char*, Py_ssize_t, double*) noexcept
    void products_64(const char*, const char*, Py_ssize_t, double*) noexcept

ctypedef void (*AddUp)(const char*, const char*, Py_ssize_t, double*) noexcept


def within(form, bytes query not None, list vectors not None, double radius):
    """Mirror search/vectors.within_in_python."""
    cdef bint is_double = form.data_type == "FLOAT64", is_l2 = form.metric == "L2", is_cosine = form.metric == "COSINE"
    cdef AddUp add_up = products_32
    if is_l2:
        add_up = &squares_64 if is_double else &squares_32
    elif is_double:
        add_up = products_64
    cdef const char* target = PyBytes_AS_STRING(query)
    cdef Py_ssize_t size = len(query), number
    if not size or size % (8 if is_double else 4):
        raise ValueError("the query is not a packed vector")
    cdef double[2] sums
    add_up(target, target, size, sums)
    cdef double squared_length = sums[1], distance, least
    cdef bytes packed
    found = []
    for key, packed in vectors:
        least = INFINITY
        for number in range(len(packed) // size):
            add_up(target, PyBytes_AS_STRING(packed) + number * size, size, sums)
            distance = sums[0] if is_l2 else 1 - sums[0] / (sqrt(squared_length * sums[1]) if is_cosine else 1)
            if distance < least:
                least = 0 if is_cosine and distance < 0 else distance
        if least <= radius:
            found.append((key, least))
    return found
