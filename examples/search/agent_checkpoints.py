"""LangGraph: save a graph's state after each step, and resume it on a new connection."""

import operator
import os
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph

URL = os.environ.get("REDIS_URL", "redis://localhost:6379")
THREAD = {"configurable": {"thread_id": "order-17"}}


class State(TypedDict):
    log: Annotated[list[str], operator.add]


builder = StateGraph(State)
builder.add_node("draft", lambda state: {"log": ["drafted"]})
builder.add_node("send", lambda state: {"log": ["sent"]})
builder.add_edge(START, "draft")
builder.add_edge("draft", "send")

if __name__ == "__main__":
    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        saver.delete_thread("order-17")
        graph = builder.compile(checkpointer=saver, interrupt_before=["send"])
        print("paused:", graph.invoke({"log": ["received"]}, THREAD)["log"])

    with RedisSaver.from_conn_string(URL) as saver:
        saver.setup()
        graph = builder.compile(checkpointer=saver)
        print("resumed:", graph.invoke(None, THREAD)["log"])
        print("checkpoints:", len(list(graph.get_state_history(THREAD))))
        saver.delete_thread("order-17")
        print("after deleting:", len(list(graph.get_state_history(THREAD))))
