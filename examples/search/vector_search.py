"""RedisVL: a vector index with filters, and a semantic cache for a language model's answers."""

import os
import zlib

import numpy as np
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.index import SearchIndex
from redisvl.query import VectorQuery
from redisvl.query.filter import Num, Tag
from redisvl.utils.vectorize import CustomVectorizer

URL = os.environ.get("REDIS_URL", "redis://localhost:6379")
DIMENSIONS = 256
PRODUCTS = [
    ("light waterproof hiking jacket", "clothes", 120),
    ("warm winter jacket", "clothes", 250),
    ("waterproof hiking boots", "shoes", 150),
    ("light running shoes", "shoes", 90),
]


def embed(text: str) -> list[float]:
    """Embed `text` as its word counts. A real application would call an embedding model."""
    buckets = [zlib.crc32(word.encode()) % DIMENSIONS for word in text.lower().split()]
    return np.bincount(buckets, minlength=DIMENSIONS).astype(float).tolist()


def search_products() -> None:
    vector = {"dims": DIMENSIONS, "algorithm": "hnsw", "distance_metric": "cosine"}
    schema = {
        "index": {"name": "products", "prefix": "product"},
        "fields": [
            {"name": "title", "type": "text"},
            {"name": "category", "type": "tag"},
            {"name": "price", "type": "numeric"},
            {"name": "embedding", "type": "vector", "attrs": vector},
        ],
    }
    index = SearchIndex.from_dict(schema, redis_url=URL)
    index.create(overwrite=True, drop=True)
    index.load(
        {
            "title": title,
            "category": category,
            "price": price,
            "embedding": np.array(embed(title), np.float32).tobytes(),
        }
        for title, category, price in PRODUCTS
    )

    index = SearchIndex.from_existing("products", redis_url=URL)  # as another process would
    query = VectorQuery(embed("waterproof jacket"), "embedding", ["title"], num_results=1)
    print("nearest:", index.query(query)[0]["title"])
    query.set_filter((Tag("category") == "shoes") & (Num("price") < 200))
    print("nearest shoes:", index.query(query)[0]["title"])
    index.delete()


def cache_answers() -> None:
    cache = SemanticCache(
        "answers", vectorizer=CustomVectorizer(embed), distance_threshold=0.2, redis_url=URL
    )
    cache.store("what is the capital of France", "Paris", ttl=3600)
    for prompt in "so what is the capital of France", "how tall is Everest":
        hits = cache.check(prompt)
        print(f"{prompt}: {hits[0]['response'] if hits else 'ask the model'}")
    cache.delete()


if __name__ == "__main__":
    search_products()
    cache_answers()
