from kvservice.state_machine.context cimport Context
