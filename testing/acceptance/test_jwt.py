"""The management API never accepts a JWT that Qdrant refuses, or gives it more access."""

import base64
import hmac
import json
import random
import time

import pytest
import requests

from cluster import Cluster
from containers import KEY, address_of, docker

TOKENS = 3000
ODD = [None, True, 0, -1, 1.5, 2**64, "", "m", "r", "rw", [], ["a"], [1], {}, {"m": None}, {"r": None}, {"a": "b"}]
HEADER_FIELDS = ["typ", "cty", "kid", "jwk", "x5c", "crit", "enc", "zip", "other", "alg"]
CLAIM_FIELDS = ["sub", "subject", "exp", "nbf", "iat", "iss", "aud", "access", "access", "value_exists", "other"]


def _object(fields: list[tuple[str, object]]) -> str:
    """Unlike a dictionary, this can repeat a name."""
    return "{" + ",".join(f"{json.dumps(name)}:{json.dumps(value)}" for name, value in fields) + "}"


def _token(draw: random.Random) -> str:
    now = int(time.time())
    values = [*ODD, now - 3600, now + 3600, now + 3600.5, [{"collection": "notes", "access": "rw"}]]
    header = [
        ("alg", draw.choices(["HS256", "HS384", "none"], [20, 1, 1])[0]),
        *((name, draw.choice(ODD)) for name in draw.choices(HEADER_FIELDS, k=draw.choice([0, 0, 0, 1]))),
    ]
    fields = [(name, draw.choice(values)) for name in draw.choices(CLAIM_FIELDS, k=draw.randrange(4))]
    claims = (
        _object(fields) if draw.random() < 0.95 else json.dumps(draw.choices([None, "m", "r"], k=draw.randrange(7)))
    )

    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    signed = f"{encoded(_object(header).encode())}.{encoded(claims.encode())}"
    key = KEY if draw.random() < 0.95 else "another key"
    return f"{signed}.{encoded(hmac.digest(key.encode(), signed.encode(), 'sha256'))}"


def test_generated_tokens_have_the_access_that_qdrant_gives(cluster: Cluster) -> None:
    if "standin" in docker("exec", cluster.tasks[0], "qdrant", "--version"):
        pytest.skip("requires a real Qdrant, which validates tokens")
    host, draw, seen = address_of(cluster.tasks[0]), random.Random(1), {"none": 0, "read": 0, "manage": 0}  # noqa: S311
    with requests.Session() as session:
        for _ in range(TOKENS):
            key = {"api-key": _token(draw)}
            ours = session.get(f"http://{host}:6336/v1/access", headers=key, timeout=60).json()["access"]
            may_read = session.get(f"http://{host}:6333/cluster", headers=key, timeout=60).ok
            may_manage = session.delete(f"http://{host}:6333/issues", headers=key, timeout=60).ok
            assert ours == ("manage" if may_manage else "read" if may_read else "none"), key
            seen[ours] += 1
    assert min(seen.values()) > 0, seen
