# The tree above the buckets, which orders them by place. Included by key_table.pyx.
#
# The first three levels have a fixed number of children, chosen by the bits of the slot. The node of a slot is a bucket
# until that is full. It then becomes the root of a B-tree. A branch in a slot with few keys left becomes one bucket
# again, and a node without keys is freed.
#
# Each node counts the keys below it, which lets ``node_at_rank`` draw them uniformly. It also has a lower bound of their
# expiry times: setting a time lowers the bounds on its path, and a search for expired keys corrects those it meets.

cdef enum:
    SLOT_DEPTH = 3

cdef int[SLOT_DEPTH] SHIFTS = [SLOT_AT + 9, SLOT_AT + 4, SLOT_AT]
cdef int[SLOT_DEPTH] WIDTHS = [32, 32, 16]


cdef inline Node* children_of(const Node* branch) noexcept:
    return <Node*>branch.data


cdef inline bint is_branch(const Node* node) noexcept:
    return node.cells == 0 and node.data != NULL


cdef inline void make_empty(Node* node) noexcept:
    node[0] = Node(NULL, 0, 0, 0, 0, 0, 0, NEVER, node.first)


cdef inline uint32_t child_for(const Node* branch, int depth, uint64_t place) noexcept:
    """Return the number of the child of a branch that has a place."""
    cdef uint32_t low = 0, count = branch.used, half
    if depth < SLOT_DEPTH:
        return place >> SHIFTS[depth] & (count - 1)
    while count > 1:
        half = count // 2
        low += half if children_of(branch)[low + half].first <= place else 0
        count -= half
    return low


cdef inline void narrow(Span* span, const Node* branch, uint32_t number) noexcept:
    """Turn the span of a branch into that of a child."""
    if number:
        span.first = children_of(branch)[number].first
    if number + 1 < branch.used:
        span.end = children_of(branch)[number + 1].first


cdef inline Node* descend(Path* path, uint64_t place, int depth_max) noexcept:
    """Extend a path towards a place; return its last node."""
    cdef int depth = path.depth
    cdef Node* node = path.nodes[depth]
    while depth < depth_max and is_branch(node):
        node = children_of(node) + child_for(node, depth, place)
        depth += 1
        path.nodes[depth] = node
    path.depth = depth
    return node


cdef inline Node* node_of_slot(Node* root, Path* path, uint64_t slot) noexcept:
    """Return the node of a slot, or the empty one above it."""
    path.depth, path.nodes[0] = 0, root
    return descend(path, slot << SLOT_AT, SLOT_DEPTH)


cdef Span span_around(const Node* node, uint64_t place) noexcept:
    """Return the span of the bucket or empty node that has a place."""
    cdef Span span = Span(0, END)
    cdef int depth = 0
    cdef uint32_t number
    while is_branch(node):
        number = child_for(node, depth, place)
        narrow(&span, node, number)
        node, depth = children_of(node) + number, depth + 1
    return span


cdef const Node* bucket_from(const Node* node, int depth, uint64_t place, Span* span) noexcept:
    """Return the first bucket below a node that ends after a place, and narrow the node's span to it; or NULL."""
    cdef Span own = span[0]
    cdef uint32_t number
    cdef const Node* found
    if not is_branch(node):
        return node if node.keys else NULL
    for number in range(child_for(node, depth, place) if place > own.first else 0, node.used):
        if children_of(node)[number].keys:
            span[0] = own
            narrow(span, node, number)
            found = bucket_from(children_of(node) + number, depth + 1, place, span)
            if found != NULL:
                if number + 1 < node.used:
                    prefetch_address(children_of(node)[number + 1].data)
                return found
    return NULL


cdef const Node* node_at_rank(const Node* node, uint32_t* rank, bint expiring) noexcept:
    """Return the bucket with the key of a rank, which becomes the rank within the bucket."""
    while is_branch(node):
        node = children_of(node)
        while rank[0] >= (node.expiring if expiring else node.keys):
            rank[0] -= node.expiring if expiring else node.keys
            node += 1
    return node


# -- counts and bounds -------------------------------------------------------------------------------------------------

cdef inline void count(Path* path, int keys, int expiring) noexcept:
    cdef Node* node
    cdef int depth
    for depth in range(path.depth + 1):
        node = path.nodes[depth]
        node.keys += keys
        node.expiring += expiring
        if not node.expiring:
            node.earliest_ms = NEVER


cdef inline void lower_bounds(Path* path, int64_t expiry_ms) noexcept:
    cdef int depth = path.depth
    while depth >= 0 and expiry_ms < path.nodes[depth].earliest_ms:
        path.nodes[depth].earliest_ms = expiry_ms
        depth -= 1


cdef Node* earliest_child(const Node* branch) noexcept:
    """Return the child with the lowest bound, of a branch that has expiry times."""
    cdef Node* best = NULL
    cdef Node* child
    cdef uint32_t number
    for number in range(branch.used):
        child = children_of(branch) + number
        if child.expiring and (best == NULL or child.earliest_ms < best.earliest_ms):
            best = child
    return best


cdef Node* earliest_bucket(Node* root, Path* path) noexcept:
    path.depth, path.nodes[0] = 0, root
    while is_branch(path.nodes[path.depth]):
        path.nodes[path.depth + 1] = earliest_child(path.nodes[path.depth])
        path.depth += 1
    return path.nodes[path.depth]


cdef void correct_bounds(Path* path, int64_t earliest_ms) noexcept:
    """Set the bound of the bucket at the end of a path, and those above it."""
    cdef int depth
    path.nodes[path.depth].earliest_ms = earliest_ms
    for depth in range(path.depth - 1, -1, -1):
        path.nodes[depth].earliest_ms = earliest_child(path.nodes[depth]).earliest_ms


cdef struct DueCount:
    uint64_t stride  # 0 only counts the buckets
    uint64_t buckets, expiring, read, due


cdef void count_due_below(const Node* node, int64_t now_ms, DueCount* found) noexcept:
    """Count the expired keys in every ``stride``-th bucket that may have some."""
    cdef uint32_t number
    if not node.expiring or node.earliest_ms > now_ms:
        return
    if is_branch(node):
        for number in range(node.used):
            count_due_below(children_of(node) + number, now_ms, found)
        return
    if found.stride and found.buckets % found.stride == 0:
        found.read += node.expiring
        found.due += due_in(node, now_ms)
    found.buckets += 1
    found.expiring += node.expiring


# -- growing and shrinking ---------------------------------------------------------------------------------------------

cdef void sum_children(Node* branch) noexcept:
    cdef Node* child
    cdef uint32_t number
    branch.keys = branch.expiring = 0
    branch.earliest_ms = NEVER
    for number in range(branch.used):
        child = children_of(branch) + number
        branch.keys += child.keys
        branch.expiring += child.expiring
        branch.earliest_ms = min(branch.earliest_ms, child.earliest_ms)


cdef bint reserve_children(KeyTable table, Node* branch, uint32_t count) noexcept:
    """Give a branch room for exactly so many children; False if there is no memory."""
    cdef void* moved = PyMem_RawRealloc(branch.data, count * sizeof(Node))
    if moved == NULL:
        return False
    table.branch_bytes += (<Py_ssize_t>count - branch.room) * <Py_ssize_t>sizeof(Node)
    branch.data, branch.room = <uint8_t*>moved, count
    return True


cdef void discard(KeyTable table, Node* node) noexcept:
    """Free a node and all below it, but not the objects of their records."""
    cdef uint32_t number
    if is_branch(node):
        for number in range(node.used):
            discard(table, children_of(node) + number)
        table.branch_bytes -= node.room * sizeof(Node)
    PyMem_RawFree(node.data)
    make_empty(node)


cdef bint add_fixed_branch(KeyTable table, Node* node, int depth) noexcept:
    cdef uint32_t number
    if not reserve_children(table, node, WIDTHS[depth]):
        return False
    node.used = WIDTHS[depth]
    for number in range(node.used):
        children_of(node)[number].first = node.first + (<uint64_t>number << SHIFTS[depth])
        make_empty(children_of(node) + number)
    return True


cdef bint add_level(KeyTable table, Node* root) noexcept:
    """Make the node of a slot the only child of a new branch."""
    cdef Node branch = Node(NULL, 0, 1, 0, 0, root.keys, root.expiring, root.earliest_ms, root.first)
    if not reserve_children(table, &branch, 1):
        return False
    children_of(&branch)[0] = root[0]
    root[0] = branch
    return True


cdef bint split_branch(KeyTable table, Node* branch, Node* upper) noexcept:
    cdef uint32_t half = branch.used // 2
    upper.first = children_of(branch)[half].first
    make_empty(upper)
    if not reserve_children(table, upper, branch.used - half):
        return False
    upper.used, branch.used = branch.used - half, half
    memcpy(upper.data, children_of(branch) + half, upper.used * sizeof(Node))
    reserve_children(table, branch, half)
    sum_children(branch)
    sum_children(upper)
    return True


cdef bint split_on(KeyTable table, Path* path, uint64_t slot) noexcept:
    """Take one step towards splitting the bucket at the end of a path, which it invalidates; False if it cannot."""
    cdef int depth = path.depth
    cdef Node upper
    while depth > SLOT_DEPTH and path.nodes[depth - 1].used >= table._children_max:
        depth -= 1
    if depth == SLOT_DEPTH:
        return add_level(table, path.nodes[depth])
    cdef Node* parent = path.nodes[depth - 1]
    cdef uint32_t number = path.nodes[depth] - children_of(parent)
    if not reserve_children(table, parent, parent.used + 1):
        return False
    cdef Node* child = children_of(parent) + number
    if not (split_branch(table, child, &upper) if is_branch(child) else split_bucket(child, &upper, slot)):
        return False
    memmove(child + 2, child + 1, (parent.used - number - 1) * sizeof(Node))
    child[1] = upper
    parent.used += 1
    return True


cdef uint32_t live_bytes_below(const Node* node) noexcept:
    cdef uint32_t number, size = 0
    if not is_branch(node):
        return node.used - node.dead
    for number in range(node.used):
        size += live_bytes_below(children_of(node) + number)
    return size


cdef void adopt_all_below(Node* bucket, const Node* node) noexcept:
    cdef uint32_t number
    cdef uint8_t* record
    if is_branch(node):
        for number in range(node.used):
            adopt_all_below(bucket, children_of(node) + number)
    elif node.keys:
        record = next_record(node, NULL)
        while record != NULL:
            adopt(bucket, record)
            record = next_record(node, record)


cdef void shrink_on(KeyTable table, Path* path) noexcept:
    """Free what a path no longer needs after a removal, which invalidates it. Without memory, it stays as large."""
    cdef int depth
    cdef Node* node
    cdef Node* parent
    cdef Node joined
    for depth in range(path.depth + 1):
        node = path.nodes[depth]
        if not node.keys:
            discard(table, node)
            if depth > SLOT_DEPTH:
                parent = path.nodes[depth - 1]
                parent.used -= 1
                memmove(node, node + 1, (children_of(parent) + parent.used - node) * sizeof(Node))
                reserve_children(table, parent, parent.used)
            return
        if depth == path.depth:
            if is_oversized(node):
                rebuild(node, 0, 0)
        elif depth >= SLOT_DEPTH and 2 * node.keys < table._bucket_keys_max:
            joined = node[0]
            if allocate(&joined, node.keys, live_bytes_below(node)):
                adopt_all_below(&joined, node)
                discard(table, node)
                node[0] = joined
                return


cdef void release_all_below(const Node* node) noexcept:
    cdef uint32_t number
    if is_branch(node):
        for number in range(node.used):
            release_all_below(children_of(node) + number)
    elif node.keys:
        release_objects(node)


cdef int depth_below(const Node* node) noexcept:
    cdef uint32_t number
    cdef int depth = 0
    if is_branch(node):
        for number in range(node.used):
            depth = max(depth, 1 + depth_below(children_of(node) + number))
    return depth


cdef Py_ssize_t check_below(KeyTable table, const Node* node, int depth, Span span) except -1:
    """Raise AssertionError if a node or one below it is inconsistent; return the bytes of their branches."""
    cdef Node sums = node[0]
    cdef Span inner
    cdef Text key
    cdef uint32_t number, live_bytes = 0, cells = 0
    cdef Py_ssize_t branch_bytes = node.room * sizeof(Node)
    cdef uint8_t* record
    if is_branch(node):
        for number in range(node.used):
            inner = span
            narrow(&inner, node, number)
            assert span.first <= inner.first < inner.end <= span.end, "children are out of order"
            assert depth < SLOT_DEPTH or children_of(node)[number].keys, "a slot has an empty child"
            branch_bytes += check_below(table, children_of(node) + number, depth + 1, inner)
        sum_children(&sums)
    else:
        sums.keys = sums.expiring = branch_bytes = 0
        sums.earliest_ms = earliest_in(node) if node.cells else NEVER
        record = next_record(node, NULL) if node.cells else NULL
        while record != NULL:
            key = text_in(record)
            assert span.first <= place_in(record, slot_at(key.start, key.size)) < span.end, "a key is misplaced"
            number = probe(node, key.start, key.size, hash_at(key.start, key.size))[0]
            assert number and record_of(node, number) == record, "a key cannot be found"
            sums.keys += 1
            sums.expiring += record[2] & EXPIRES
            live_bytes += size_of(record)
            record = next_record(node, record)
        for number in range(node.cells):
            cells += cells_of(node)[number] != 0
        assert cells == node.keys <= table._bucket_keys_max, "a bucket has too many keys or cells"
        assert live_bytes + node.dead == node.used <= node.room, "the sizes of a bucket are wrong"
    assert sums.keys == node.keys and sums.expiring == node.expiring, "the counts are wrong"
    assert node.earliest_ms <= sums.earliest_ms, "a key expires before its bound"
    return branch_bytes
