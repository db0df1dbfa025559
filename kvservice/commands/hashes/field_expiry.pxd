from kvservice.commands.base.collections cimport read, signal_modified
from kvservice.commands.hashes.expired_fields cimport (
    closed_hash, opened_hash, plain_hash, visible, with_deadlines, without_expired,
)
from kvservice.commands.hashes.field_arguments cimport Condition, FieldOptions, deadline_in, only_fields
from kvservice.keyspace.pausing cimport each
from kvservice.state_machine.context cimport Context
from kvservice.structures.packed cimport Hash, value_of
