from kvservice.commands.base.collections cimport found
from kvservice.state_machine.context cimport Context

cpdef tuple first_filled(Context ctx, keys, kind)
cpdef timeout_ms_of(bytes seconds)
