from kvservice.commands.base.blocking cimport first_filled, timeout_ms_of
from kvservice.state_machine.context cimport Context
