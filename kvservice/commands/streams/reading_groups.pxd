from kvservice.commands.base.collections cimport found, opened, read
from kvservice.commands.streams.consumers cimport count_lookup, group_of, noted, seen
from kvservice.commands.streams.reading cimport Reading
from kvservice.keyspace.pausing cimport each
from kvservice.state_machine.context cimport Context
