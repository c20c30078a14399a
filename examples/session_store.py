"""Web sessions that expire when idle. A user can also log out of all sessions at once."""

import os
import secrets

import redis

SECONDS = 1800

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def log_in(user: str) -> str:
    """Start a session, and return the token for its cookie."""
    token = secrets.token_urlsafe()
    with client.pipeline() as transaction:
        transaction.hset(f"session:{token}", mapping={"user": user, "pages": 0})
        transaction.expire(f"session:{token}", SECONDS)
        transaction.sadd(f"sessions:{user}", token)
        transaction.expire(f"sessions:{user}", SECONDS)
        transaction.execute()
    return token


def visit(token: str) -> dict[str, str]:
    """Return a session's data and extend its lifetime, or return {} if it has expired."""
    session = client.hgetall(f"session:{token}")
    if session:
        with client.pipeline() as transaction:
            transaction.hincrby(f"session:{token}", "pages", 1)
            transaction.expire(f"session:{token}", SECONDS)
            transaction.expire(f"sessions:{session['user']}", SECONDS)
            transaction.execute()
    return session


def log_out_everywhere(user: str) -> None:
    """End all sessions of a user."""
    tokens = client.smembers(f"sessions:{user}")
    client.delete(f"sessions:{user}", *(f"session:{token}" for token in tokens))


if __name__ == "__main__":
    phone, laptop = log_in("ada"), log_in("ada")
    visit(phone)
    print("phone", visit(phone))
    print("laptop", visit(laptop))
    log_out_everywhere("ada")
    print("phone", visit(phone))
