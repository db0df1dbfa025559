# The sequence of a collection's blocks, and a list of Python objects that is stored in the same way. Included by
# packed.pyx.
#
# The sequence has ``room`` cells, of which ``count`` are used, from ``first`` on. There is room at both ends.
#     room == 0           ``blocks.one`` is the only block
#     room <= FLAT_MAX    ``blocks.many`` is an array of the cells
#     otherwise           ``blocks.pages`` is an array of pages, of which only those with a used cell exist
# Copies share their pages, so a copy takes one reference for PAGE blocks: about 500 for a million members.

cdef inline bint is_paged(Packed t) noexcept:
    return t.room > FLAT_MAX

cdef inline size_t array_bytes(uint32_t room) noexcept:
    return (room / PAGE if room > FLAT_MAX else room) * sizeof(void *)

cdef inline void retain(Packed t, Block *b) noexcept:
    if type(t) is SharedList:
        Py_INCREF(<object><PyObject *>b)
    else:
        b.refs += 1

cdef inline Block *block_at(Packed t, uint32_t i) noexcept:
    """Return a block for reading."""
    if t.room == 0:
        return t.blocks.one
    i += t.first
    return t.blocks.pages[i / PAGE].cells[i % PAGE] if is_paged(t) else t.blocks.many[i]

cdef inline Block **own_cell(Packed t, uint32_t i) noexcept:
    """Return a cell for changing. Only then does the reference count of its block tell whether that is shared."""
    if t.room == 0:
        return &t.blocks.one
    i += t.first
    return &own_page(t, i / PAGE).cells[i % PAGE] if is_paged(t) else t.blocks.many + i

cdef Page *own_page(Packed t, uint32_t number) noexcept:
    cdef Page *page = t.blocks.pages[number]
    if page.refs > 1:
        page.refs -= 1
        page = t.blocks.pages[number] = <Page *>memcpy(checked(PyMem_Malloc(sizeof(Page))), page, sizeof(Page))
        page.refs = 1
        for i in range(PAGE):
            if page.cells[i] != NULL:
                retain(t, page.cells[i])
    return page

cdef Page *new_page(Packed t) noexcept:
    cdef Page *page = <Page *>checked(PyMem_Calloc(1, sizeof(Page)))
    page.refs = 1
    t.heap += sizeof(Page)
    return page

cdef void share(Packed t, Packed new) noexcept:
    """Give a new collection the blocks of this one."""
    cdef uint32_t i
    new.blocks, new.heap, new.total = t.blocks, t.heap, t.total
    new.first, new.count, new.room = t.first, t.count, t.room
    if t.room:
        new.blocks.many = <Block **>checked(PyMem_Malloc(array_bytes(t.room)))
    if is_paged(t):
        for i in range(t.first / PAGE, (t.first + t.count - 1) / PAGE + 1):
            new.blocks.pages[i] = t.blocks.pages[i]
            new.blocks.pages[i].refs += 1
    else:
        for i in range(t.count):
            own_cell(new, i)[0] = block_at(t, i)
            retain(t, block_at(t, i))

cdef void make_room(Packed t) noexcept:
    """Centre the blocks in a new array, which is a larger one unless the old is mostly empty."""
    cdef uint32_t room = t.room * 2 + 4 if t.count * 3 >= t.room else t.room, first, used, i
    cdef Blocks new
    if room <= FLAT_MAX:
        first = (room - t.count) / 2
        new.many = <Block **>checked(PyMem_Malloc(array_bytes(room)))
        memcpy(new.many + first, own_cell(t, 0), t.count * sizeof(void *))
    else:
        used = (t.first % PAGE + t.count + PAGE - 1) / PAGE if is_paged(t) else (t.count + PAGE - 1) / PAGE
        room = max(room / PAGE, used + 2) * PAGE
        first = (room / PAGE - used) / 2 * PAGE
        new.pages = <Page **>checked(PyMem_Malloc(array_bytes(room)))
        if is_paged(t):
            memcpy(new.pages + first / PAGE, t.blocks.pages + t.first / PAGE, used * sizeof(void *))
            first += t.first % PAGE
        else:
            for i in range(t.count):
                if i % PAGE == 0:
                    new.pages[(first + i) / PAGE] = new_page(t)
                new.pages[(first + i) / PAGE].cells[i % PAGE] = block_at(t, i)
    free_array(t)
    t.heap += array_bytes(room)
    t.blocks, t.first, t.room = new, first, room

cdef void free_array(Packed t) noexcept:
    if t.room:
        PyMem_Free(t.blocks.many)
    t.heap -= array_bytes(t.room)
    t.first = t.room = 0

cdef void insert_cell(Packed t, uint32_t i, Block *b) noexcept:
    """Insert a block before block ``i``, and take over the caller's reference."""
    cdef uint32_t end, size
    cdef Block **cells
    if t.count and (t.room == 0 or (t.first == 0 if i == 0 else t.first + t.count == t.room)):
        make_room(t)
    end = t.first + t.count
    if i == 0 and t.count:
        if is_paged(t) and t.first % PAGE == 0:
            t.blocks.pages[t.first / PAGE - 1] = new_page(t)
        t.first -= 1
    elif is_paged(t):
        if end % PAGE == 0:
            t.blocks.pages[end / PAGE] = new_page(t)
        # ``end`` is the free cell, which moves down to the new block's position.
        while end > t.first + i:
            cells = own_page(t, end / PAGE).cells
            size = min(end % PAGE, end - t.first - i)
            if size:
                memmove(cells + end % PAGE - size + 1, cells + end % PAGE - size, size * sizeof(void *))
            else:
                cells[0] = own_page(t, end / PAGE - 1).cells[PAGE - 1]
            end -= max(size, 1u)
    elif i < t.count:
        memmove(own_cell(t, i + 1), own_cell(t, i), (t.count - i) * sizeof(void *))
    t.count += 1
    own_cell(t, i)[0] = b

cdef Block *remove_cell(Packed t, uint32_t i) noexcept:
    """Remove block ``i``, and give its reference to the caller."""
    cdef Block *b = own_cell(t, i)[0]
    cdef uint32_t at = t.first + i, size
    cdef Block **cells
    cdef bint is_at_front = i == 0 and t.count > 1
    t.count -= 1
    t.first += is_at_front
    if not is_paged(t):
        if not is_at_front and i < t.count:
            memmove(own_cell(t, i), own_cell(t, i + 1), (t.count - i) * sizeof(void *))
        return b
    # ``at`` is the free cell, which moves up to the end.
    while not is_at_front and at < t.first + t.count:
        cells = own_page(t, at / PAGE).cells
        size = min(PAGE - 1 - at % PAGE, t.first + t.count - at)
        if size:
            memmove(cells + at % PAGE, cells + at % PAGE + 1, size * sizeof(void *))
        else:
            cells[PAGE - 1] = own_page(t, at / PAGE + 1).cells[0]
        at += max(size, 1u)
    t.blocks.pages[at / PAGE].cells[at % PAGE] = NULL
    if t.count == 0 or at % PAGE == (PAGE - 1 if is_at_front else 0):
        PyMem_Free(t.blocks.pages[at / PAGE])
        t.heap -= sizeof(Page)
    if t.count == 0:
        free_array(t)
    return b

cdef bint free_blocks(Packed t, uint32_t blocks) noexcept:
    """Free some blocks; return whether more are left. Shared pages do not count, and ``heap`` goes on including them."""
    cdef int64_t left = <int64_t>blocks * SHARED_PER_FREED
    cdef uint32_t last
    cdef Block *b
    while t.count and left > 0:
        last = t.first + t.count - 1
        if is_paged(t) and t.blocks.pages[last / PAGE].refs > 1:
            t.blocks.pages[last / PAGE].refs -= 1
            t.count -= min(t.count, last % PAGE + 1)
            continue
        b = remove_cell(t, t.count - 1)
        if type(t) is SharedList:
            left -= SHARED_PER_FREED if references_to(<PyObject *>b) == 1 else 1
            Py_DECREF(<object><PyObject *>b)
        else:
            left -= SHARED_PER_FREED if b.refs == 1 else 1
            t.heap -= block_bytes(b) if b.refs == 1 else 0
            release_block(b)
    if t.count == 0:
        free_array(t)
    return t.count > 0


@cython.final
@cython.collection_type("sequence")
cdef class SharedList(Packed):
    """A list of Python objects whose copies share their pages. Its items must not refer to it."""

    def __len__(self):
        return self.count

    def __getitem__(self, Py_ssize_t position):
        return <object><PyObject *>block_at(self, checked_position(self, position))

    def __setitem__(self, Py_ssize_t position, item):
        cdef Block **place = own_cell(self, checked_position(self, position))
        cdef PyObject *old = <PyObject *>place[0]
        Py_INCREF(item)
        place[0] = <Block *><PyObject *>item
        Py_DECREF(<object>old)

    def __delitem__(self, Py_ssize_t position):
        cdef PyObject *old = <PyObject *>remove_cell(self, checked_position(self, position))
        Py_DECREF(<object>old)

    def insert(self, uint32_t position, item):
        """Insert an item before a position."""
        Py_INCREF(item)
        insert_cell(self, min(position, self.count), <Block *><PyObject *>item)

    def append(self, item):
        """Append an item."""
        Py_INCREF(item)
        insert_cell(self, self.count, <Block *><PyObject *>item)

    def copy(self):
        """Return an independent list of the same items."""
        cdef SharedList new = SharedList.__new__(SharedList)
        share(self, new)
        return new

    def free(self, uint32_t blocks):
        """Release some items of a dropped list; return whether more are left."""
        return free_blocks(self, blocks)


cdef inline uint32_t checked_position(SharedList items, Py_ssize_t position) except? 0xFFFFFFFF:
    """Return the index of an item. A negative position counts from the end."""
    if not -<Py_ssize_t>items.count <= position < <Py_ssize_t>items.count:
        raise IndexError(position)
    return position + items.count if position < 0 else position
