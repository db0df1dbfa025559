# Applies the answers of dispatch/admission/shortcuts to parsed commands. Included by front.pyx.

cdef inline bint is_admitted(Transport transport, const Command* command) except -1:
    """Return whether the client's WATCH, its ACL rules and the slot allow the fast path."""
    cdef Front front = transport._front
    if front._fast_path.owned is not None and not front._fast_path.is_here(command):
        return False
    if command.kind == TRANSACTION and transport._is_watching:
        return False
    return transport._prefixes is None or is_allowed(transport._prefixes, command, front._bounds.specs)


cdef bint is_allowed(list prefixes, const Command* command, const Specs* specs) except -1:
    """Return whether the user may run a command, and each of its keys or channels has a prefix that is allowed."""
    cdef tuple of_spec = <tuple>prefixes[command.spec]
    cdef Keys keys
    cdef Command inner
    if not of_spec:
        return False
    if command.kind == TRANSACTION:
        inner.end = command.text
        for _ in range(command.text_size):
            cut_again(inner.end, command.end, specs, &inner)
            if not is_allowed(prefixes, &inner, specs):
                return False
        return len(<tuple>prefixes[MULTI_SPEC]) > 0
    if specs.specs[command.spec].finds_keys:
        found = keys_found(command, specs)
        for key in found or ():
            if not has_prefix(of_spec, key, len(key)):
                return False
        return found is not None
    begin_keys(&keys, command, specs)
    while next_key(&keys):
        if not has_prefix(of_spec, keys.key, keys.key_size):
            return False
    return True


cdef inline Py_ssize_t collected_bytes(Front front) noexcept:
    return 0 if front._for_log is None else front._for_log._writes.size


cdef bint passes_check(Transport transport, const Command* command, Py_ssize_t size) except -1:
    """Ask ``Shortcuts`` about a command that needs a check. The client's input up to its end has ``size`` bytes."""
    cdef Front front = transport._front
    cdef const Specs* specs = front._bounds.specs
    cdef Command inner
    if command.kind != TRANSACTION:
        spec = <object>specs.specs[command.spec].command
        args = arguments_of(command, specs)
        if not command.is_write:
            return front._is_short_read(transport._db, spec, args)
        if front._passes_growth_check is None:
            front._passes_growth_check = front._growth_check(transport._db)
        passes = front._passes_growth_check
        is_behind_move = transport._server != FRONT and transport._session.has_pending_move
        return passes is not None and passes(spec, args, collected_bytes(front) + size, is_behind_move)
    inner.end = command.text
    for _ in range(command.text_size):
        cut_again(inner.end, command.end, specs, &inner)
        if inner.is_checked and not passes_check(transport, &inner, size):
            return False
    return True


cdef bint reserve_growth(Transport transport, const Command* command, Py_ssize_t size) except -1:
    """Likewise ask ``Shortcuts.reserve_growth``."""
    cdef Front front = transport._front
    cdef const Specs* specs = front._bounds.specs
    cdef Command inner
    cdef list commands = []
    if not command.is_write:
        return False
    if command.kind != TRANSACTION:
        commands.append((<object>specs.specs[command.spec].command, arguments_of(command, specs)))
    else:
        inner.end = command.text
        for args in decode_commands(command.text[: command.end - EXEC_BYTES - command.text]):
            cut_again(inner.end, command.end, specs, &inner)
            commands.append((<object>specs.specs[inner.spec].command, args))
    return front._reserve_growth(transport._db, commands, collected_bytes(front) + size, follows_move(transport))


cdef bint needs_draft(Transport transport, const Command* whole) except -1:
    """Likewise ask ``Shortcuts.needs_draft`` about a transaction."""
    cdef Front front = transport._front
    cdef const Specs* specs = front._bounds.specs
    cdef Command inner
    cdef list specs_inside = [], inside = []
    inner.end = whole.text
    for _ in range(whole.text_size):
        cut_again(inner.end, whole.end, specs, &inner)
        specs_inside.append(<object>specs.specs[inner.spec].command)
        inside.append(arguments_of(&inner, specs))
    return front._needs_draft(transport._db, specs_inside, inside, follows_move(transport))


cdef inline bint follows_move(Transport transport) except -1:
    return transport._follows_move or (transport._server != FRONT and transport._session.has_pending_move)
