"""langchain-redis: retrieve documents for a question, and keep the chat's history."""

import os
import zlib

import numpy as np
from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisVectorStore
from redisvl.query.filter import Tag

URL = os.environ.get("REDIS_URL", "redis://localhost:6379")
DIMENSIONS = 256
PAGES = {
    "reset your password on the login page": "account",
    "refunds take five days": "billing",
    "change your card on the billing page": "billing",
}


class WordCounts(Embeddings):
    """Embeds a text as its word counts. A real application would use an embedding model."""

    def embed_query(self, text: str) -> list[float]:
        buckets = [zlib.crc32(word.encode()) % DIMENSIONS for word in text.lower().split()]
        return np.bincount(buckets, minlength=DIMENSIONS).astype(float).tolist()

    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [self.embed_query(text) for text in texts]


if __name__ == "__main__":
    store = RedisVectorStore(
        WordCounts(),
        index_name="help",
        redis_url=URL,
        metadata_schema=[{"name": "topic", "type": "tag"}],
    )
    store.add_texts(list(PAGES), [{"topic": topic} for topic in PAGES.values()])
    question = "which page has the password reset"
    answer = store.similarity_search(question, k=1)[0].page_content
    billing = store.similarity_search(question, k=1, filter=Tag("topic") == "billing")
    print("in billing:", billing[0].page_content)
    store.index.delete()

    history = RedisChatMessageHistory("ada", redis_url=URL)
    history.clear()
    history.add_user_message(question)
    history.add_ai_message(answer)
    for message in history.messages:
        print(f"{message.type}: {message.content}")
    history.clear()
