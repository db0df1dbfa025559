from kvservice.state_machine.context cimport Context

cpdef count_lookup(Context ctx, bytes key)
cpdef group_of(stream, key, name, suffix=*)
cpdef seen(Context ctx, key, stream, group, name)
cpdef noted(Context ctx, stream, Py_ssize_t cost_before, Py_ssize_t changes=*)
