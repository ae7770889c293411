"""Generates requests from Qdrant's API description: mostly ordinary, with a few extreme but permitted values."""

import json
import random
import re
import uuid
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

Value = Any
Schema = dict[str, Any]

# The operations that create or change something in one collection, and how often each is chosen. Left out are those
# whose purpose is to affect all collections (quotas, peers), and those that take an address or a file.
WEIGHTS = {
    "create_collection": 8,
    "update_collection": 10,
    "delete_collection": 0.5,
    "update_aliases": 2,
    "create_shard_key": 2,
    "delete_shard_key": 1,
    "update_collection_cluster": 2,
    "create_field_index": 6,
    "delete_field_index": 2,
    "create_vector_name": 3,
    "delete_vector_name": 1,
    "upsert_points": 20,
    "delete_points": 4,
    "update_vectors": 6,
    "delete_vectors": 3,
    "set_payload": 8,
    "overwrite_payload": 5,
    "delete_payload": 4,
    "clear_payload": 2,
    "batch_update": 10,
}
# Inference objects can hold a URL.
LEFT_OUT = {"Document", "Image", "InferenceObject"}

TARGETS = ("plain", "named", "tenants")
NEW_COLLECTIONS = ("new-1", "new-2", "new-3")
DIMENSIONS = 4
POINTS = 300
VECTORS = ("", "dense", "sparse", "multi", "added")
FIELDS = ("n", "word", "text", "place", "object.n", "list[].n")
TENANTS = ("a", "b", 1)
LARGEST = {"uint8": 2**8 - 1, "uint16": 2**16 - 1, "uint32": 2**32 - 1, "int32": 2**31 - 1, "int64": 2**63 - 1}
EXTREME_FLOATS = (0.0, -0.0, 5e-324, 1e-45, 3.4e38, -3.4e38, 1e39, 1.7e308, -1.7e308)
EXTREME_TEXTS = ("", " ", ".", "..", "a" * 200, "é" * 255, "a" * 100_000, "\0", "a/b", '"', "*", "a[", "😀")
# How likely each value of a request is to be extreme. One invalid value keeps all others from being tried.
EXTREMITIES = (0.02, 0.05, 0.15)
MAX_DEPTH = 9


@dataclass(frozen=True)
class Request:
    """A REST request."""

    method: str
    path: str
    body: Value = None

    def __str__(self) -> str:
        """The request in one line, with long repetitions shortened."""
        text = f"{self.method} {self.path} {json.dumps(self.body)}"
        return re.sub(r"(.{1,12}?)\1{19,}", lambda run: f"<{run[1]} x {len(run[0]) // len(run[1])}>", text[:200_000])[
            :1500
        ]


class Generator:
    """The same seed and peers give the same requests."""

    def __init__(self, description: Schema, seed: int, peers: list[int]) -> None:
        self._schemas = description["components"]["schemas"]
        self._random = random.Random(seed)  # noqa: S311 - not for secrets
        self._peers = peers
        self._collection = TARGETS[0]
        self._newest = NEW_COLLECTIONS[0]
        self._extremity = 0.0
        self._operations = {
            operation["operationId"]: (method.upper(), path, operation)
            for path, methods in description["paths"].items()
            for method, operation in methods.items()
        }

    def request(self) -> Request:
        """The next request."""
        name = self._random.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
        method, path, operation = self._operations[name]
        self._extremity = self._random.choice(EXTREMITIES)
        if name == "create_collection":
            self._collection = self._newest = self._random.choice(NEW_COLLECTIONS)
        else:
            self._collection = self._random.choice((*TARGETS, self._newest))
        query = {}
        for parameter in operation.get("parameters", []):
            value = self._value(parameter["schema"], parameter["name"], 0)
            if parameter["in"] == "path":
                path = path.replace("{" + parameter["name"] + "}", quote(value[:1000], safe=""))
            elif parameter["name"] != "timeout" and self._random.random() < 0.5:
                query[parameter["name"]] = str(value).lower()
        body = operation.get("requestBody", {}).get("content", {}).get("application/json")
        # A request may wait for its own collection, which is no harm.
        return Request(
            method, f"{path}?{urlencode(query | {'timeout': 3})}", body and self._value(body["schema"], "", 0)
        )

    def _is_extreme(self) -> bool:
        return self._random.random() < self._extremity

    def _value(self, schema: Schema, name: str, depth: int) -> Value:
        if "$ref" in schema:
            kind = schema["$ref"].rsplit("/", 1)[1]
            fitting = self._fitting(kind)
            return self._value(self._schemas[kind], name, depth) if fitting is None else fitting
        if options := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf"):
            usable = [
                it for it in options if it != {"nullable": True} and it.get("$ref", "").split("/")[-1] not in LEFT_OUT
            ]
            return self._value(self._random.choice(usable), name, depth)
        if "enum" in schema:
            return self._random.choice(schema["enum"])
        makers = {
            "object": lambda: self._object(schema, name, depth + 1),
            "array": lambda: self._array(schema, name, depth + 1),
            "integer": lambda: self._integer(schema, name),
            "number": lambda: self._number(schema),
            "string": lambda: self._string(schema, name),
            "boolean": lambda: self._random.random() < 0.5,
        }
        return makers.get(schema.get("type", ""), self._json)()

    def _fitting(self, kind: str) -> Value:
        """A value of this type that fits the collection, or None for one from the schema."""
        if kind == "Payload":
            return {self._random.choice(FIELDS).split(".")[0].rstrip("[]"): self._json() for _ in range(3)}
        if self._is_extreme():
            return None
        if kind == "VectorStruct":
            dense = [self._number({}) for _ in range(DIMENSIONS)]
            sparse = {"indices": [self._integer({"format": "uint32"}, "")], "values": [self._number({})]}
            return {"dense": dense, "sparse": sparse, "multi": [dense] * 2} if self._collection == "named" else dense
        return self._random.choice(TENANTS) if kind in ("ShardKey", "ShardKeySelector") else None

    def _object(self, schema: Schema, name: str, depth: int) -> Value:
        if isinstance(values := schema.get("additionalProperties"), dict):
            if name.endswith("vectors") and self._is_extreme():
                return dict.fromkeys(
                    map(str, range(self._random.choice((60, 500, 5000)))), self._value(values, "", depth)
                )
            return {self._string({}, "vector_name"): self._value(values, "", depth) for _ in range(2)}
        chosen = {}
        for field, inner in schema.get("properties", {}).items():
            if field == "shard_key" and field not in schema.get("required", []):
                wanted = self._collection == "tenants"
            else:
                likelihood = 0.9 if field in ("vectors", "points", "field_schema") else 0.3
                wanted = field in schema.get("required", []) or (
                    depth < MAX_DEPTH and self._random.random() < likelihood
                )
            if wanted:
                chosen[field] = self._value(inner, field, depth)
        return chosen

    def _array(self, schema: Schema, name: str, depth: int) -> list[Value]:
        if self._is_extreme():
            return [self._value(schema["items"], name, MAX_DEPTH)] * self._random.choice(
                (0, 100 if depth > 2 else 1000)
            )
        length = DIMENSIONS if schema["items"].get("type") == "number" else self._random.randint(1, 2)
        return [self._value(schema["items"], name, depth) for _ in range(length)]

    def _integer(self, schema: Schema, name: str) -> int:
        if name.endswith("peer_id") or name == "placement":
            return self._random.choice(self._peers)
        least = int(schema.get("minimum", 0))
        most = int(schema.get("maximum", LARGEST.get(schema.get("format", ""), 2**64 - 1)))
        if self._random.random() < 3 * self._extremity:
            signed = -most - 1 if schema.get("format", "").startswith("int") and "minimum" not in schema else least
            return self._random.choice((signed, least, most, min(most, least + 2 ** self._random.randrange(4, 33))))
        usual = {"size": DIMENSIONS, "max_segment_size": 100_000, "id": self._random.randrange(POINTS)}
        usual["points"] = usual["ids"] = usual["id"]
        return min(most, max(least, usual.get(name, self._random.randint(0 if "shard_id" in name else 1, 3))))

    def _number(self, schema: Schema) -> float:
        value = self._random.choice(EXTREME_FLOATS) if self._is_extreme() else self._random.random()
        return float(min(schema.get("maximum", value), max(schema.get("minimum", value), value)))

    def _string(self, schema: Schema, name: str) -> str:
        if schema.get("format") == "uuid":
            return str(uuid.UUID(int=self._random.getrandbits(128)))
        if name == "collection_name":
            return self._collection
        if name in ("key", "keys", "field_name"):
            deep = ".".join(["k"] * self._random.choice((90, 130, 20_000)))
            return self._random.choice(
                (deep, "list[4000000000].n", "a[]" + "[]" * 50) if self._is_extreme() else FIELDS
            )
        if self._is_extreme():
            return self._random.choice(EXTREME_TEXTS)
        return self._random.choice(VECTORS if "vector" in name else ("a", "b", "one two", "2026-01-01T00:00:00Z"))

    def _json(self) -> Value:
        if self._is_extreme():
            value: Value = 1
            for _ in range(self._random.choice((30, 99, 100, self._random.randint(115, 126)))):
                value = [value] if self._random.random() < 0.5 else {"k": value}
            return value
        return self._random.choice(
            (
                None,
                self._integer({"format": "int64"}, ""),
                self._integer({}, ""),
                self._number({}),
                self._string({}, ""),
                {"lat": self._number({}), "lon": self._number({})},
                [{"n": self._number({})}] * self._random.choice((1, 1000)),
            )
        )
