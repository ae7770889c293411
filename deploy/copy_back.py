"""Copies the points that a live collection lacks from a restored one. See docs/restore.md.

It never overwrites a point, so it can run under writes and can be repeated. The key is read from QDRANT_API_KEY. Set
SSL_CERT_FILE to trust a self-signed certificate.
"""

# ruff: noqa: S310, T201 - a script that calls the given URL and prints its result

import argparse
import json
import os
import sys
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

PAGE = 100
ADVICE = {
    401: "Check QDRANT_API_KEY",
    403: "Check QDRANT_API_KEY",
    404: "Check the collection's name, and that this is Qdrant's port and not the status page's",
}


def call(method: str, url: str, body: dict[str, Any] | None = None) -> Any:  # noqa: ANN401 - JSON
    """Returns the result of a request to Qdrant, or exits with its error."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"content-type": "application/json"}, method=method)
    request.add_unredirected_header("api-key", os.environ.get("QDRANT_API_KEY", ""))
    try:
        with urllib.request.urlopen(request, timeout=70) as response:
            return json.load(response)["result"]
    except urllib.error.HTTPError as error:
        reason = " ".join(error.read().decode(errors="replace").split())
        advice = ADVICE.get(error.code, "Fix that")
        sys.exit(f"{url} returned {error.code}: {reason or error.reason}. {advice}, and run this again.")
    except (OSError, ValueError) as error:
        sys.exit(f"{url} failed: {error}. Check that this is Qdrant's address, and run this again.")


def copy_missing(source: str, target: str, ids: list[int | str], shard_key: int | str | None) -> int:
    """Copies those of the points that the target lacks, and returns their number."""
    scope = {"shard_key": shard_key}
    present = {point["id"] for point in call("POST", target, scope | {"ids": ids, "with_payload": False})}
    missing = [one for one in ids if one not in present]
    if not missing:
        return 0
    found = call("POST", source, scope | {"ids": missing, "with_payload": True, "with_vector": True})
    points = [{"id": one["id"], "vector": one.get("vector") or {}, "payload": one.get("payload")} for one in found]
    # A client may have written one of them since the lookup.
    call("PUT", f"{target}?wait=true", scope | {"points": points, "update_mode": "insert_only"})
    return len(points)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="Qdrant's address, such as https://qdrant.example.com")
    parser.add_argument("restored", help="the collection to read")
    parser.add_argument("live", help="the collection to add the points to")
    given = parser.parse_args()
    if not given.url.startswith(("http://", "https://")):
        sys.exit(f"The URL {given.url!r} must begin with http:// or https://.")
    source, target = (
        f"{given.url.rstrip('/')}/collections/{urllib.parse.quote(name, safe='')}"
        for name in (given.restored, given.live)
    )
    # An ID is unique only within its shard key, so each key is read on its own.
    cluster = call("GET", f"{source}/cluster")
    copied = 0
    for shard_key in {shard.get("shard_key") for shard in cluster["local_shards"] + cluster["remote_shards"]}:
        scroll = {"shard_key": shard_key, "limit": PAGE, "with_payload": False}
        while True:
            page = call("POST", f"{source}/points/scroll", scroll)
            ids = [point["id"] for point in page["points"]]
            copied += copy_missing(f"{source}/points", f"{target}/points", ids, shard_key)
            if page.get("next_page_offset") is None:
                break
            scroll["offset"] = page["next_page_offset"]
    print(f"Points copied from {given.restored} to {given.live}: {copied}")


if __name__ == "__main__":
    main()
