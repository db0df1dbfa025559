"""The old values that a script's journal keeps cannot take the node to its memory limit."""

import pytest

from tests.kvservice.search.indexed_node import IndexedNode


@pytest.mark.parametrize("write", ["'JSON.TOGGLE', 'k' .. i, '$'", "'APPEND', 's' .. i, 'x'"])
def test_script_that_takes_the_node_near_its_memory_limit_is_undone(write):
    node = IndexedNode(*(f"JSON.SET k{number} $ true" for number in range(21)), process_memory_max=1 << 30)
    scripts = node.replica.router.scripts
    scripts.is_slice_over = lambda: True
    node.this_node.budget.read_resident_bytes = lambda: scripts._draft.journal.key_count * (100 << 20)
    script = f'EVAL "for i = 1, ARGV[1] do redis.pcall({write}) for j = 1, 300000 do end end return 1" 0'
    assert node.say(f"{script} 20").startswith("OOM the node has too little memory to keep the old values")
    assert (node.say("JSON.GET k1"), node.say("GET s1")) == (b"true", None)
    assert node.say(f"{script} 20", f"{script} 5") == 1
