"""Helpers for the tests that use real containers."""

# ruff: noqa: S603, S607 - runs the Docker CLI

import http.client
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing

NAME = f"qdrant-ecs-test-{os.getpid()}"
KEY = "only-for-a-test"
TIMEOUT_SECONDS = 180


def docker(*arguments: str) -> str:
    return subprocess.run(["docker", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def log(task: str) -> str:
    return subprocess.check_output(["docker", "logs", task], stderr=subprocess.STDOUT, text=True)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last = "the condition is false"
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            last = str(error)
        time.sleep(0.2)
    sys.exit(f"timed out after {TIMEOUT_SECONDS} s waiting until {what}: {last}")


def ask(connection: http.client.HTTPConnection, method: str, path: str, body: object = None) -> bytes:
    headers = {"api-key": KEY, "content-type": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    answer = connection.getresponse()
    text = answer.read()
    if answer.status != 200:
        message = f"{method} {path}: {answer.status} {text!r}"
        raise OSError(message)
    return text


def ask_once(host: str, method: str, path: str, body: object = None) -> bytes:
    with closing(http.client.HTTPConnection(host, timeout=60)) as connection:
        return ask(connection, method, path, body)


def address_of(container: str) -> str:
    return json.loads(docker("inspect", container))[0]["NetworkSettings"]["Networks"][NAME]["IPAddress"]
