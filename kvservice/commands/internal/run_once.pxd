cimport cython

from kvservice.state_machine.tables.request_ids cimport RequestIdTable, digest_of

cpdef logged_spec(table, command)
cpdef slot_of_retry(context, spec, command)
cpdef digest_for(context, spec, command)
cdef _for_digest(spec, reply)
@cython.locals(request_ids=RequestIdTable)
cpdef run_once(table, context, request_id, command)
