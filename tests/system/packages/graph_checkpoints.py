"""LangGraph's checkpointer: threads that were interrupted under one leader resume under the next."""

import operator
from typing import Annotated, Any, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from searching import URL, save_and_find


class State(TypedDict):
    numbers: Annotated[list[int], operator.add]


def ask(state: State) -> State:
    return {"numbers": [interrupt("which number?")]}


def add_up(state: State) -> State:
    return {"numbers": [sum(state["numbers"])]}


def thread(number: int) -> dict[str, Any]:
    return {"configurable": {"thread_id": f"chat-{number}"}}


def history(number: int) -> list[list[int]]:
    return [state.values["numbers"] for state in graph.get_state_history(thread(number))]


with RedisSaver.from_conn_string(URL) as saver:
    saver.setup()
    saver.setup()
    graph = StateGraph(State).add_sequence([ask, add_up]).add_edge(START, "ask").compile(checkpointer=saver)
    # By default, the saver writes a checkpoint and its interrupt in two threads, and the former can hide the latter.
    graph.invoke({"numbers": [1]}, thread(1), durability="sync")

    save_and_find(
        "checkpointer",
        lambda number: graph.invoke({"numbers": [number]}, thread(number)),
        lambda number: next(iter(history(number)), []),
    )

    assert [waiting.value for waiting in graph.get_state(thread(1)).interrupts] == ["which number?"]
    assert graph.invoke(Command(resume=2), thread(1)) == {"numbers": [1, 2, 3]}
    assert history(1) == [[1, 2, 3], [1, 2], [1], []]
    (earlier,) = graph.get_state_history(thread(1), filter={"step": 1})
    assert graph.invoke(None, graph.update_state(earlier.config, {"numbers": [4]})) == {"numbers": [1, 2, 4, 7]}
    saver.delete_thread("chat-1")
    assert history(1) == []
    assert history(1000) == [[1000], []]
