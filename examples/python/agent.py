"""The calls to the local agent, which are the same for every server."""

import json
import os
import sys
import time
import uuid
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

Json = dict[str, Any]
TOKEN_FILE = Path(os.environ.get("CHRONIK_AGENT_HTTP_TOKEN_FILE", "/etc/chronik-agent/token"))
# Local requests must not go through `http_proxy`.
urlopen = build_opener(ProxyHandler({})).open


def decide(data: Path) -> Json:
    """Waits until the server may start on the directory `data`, and returns the decision with a list of `peers`."""
    identity: Json = {"server_id": uuid.uuid4().hex, "has_state": False, "starts": 0}
    if (data / "identity.json").exists():
        identity = json.loads((data / "identity.json").read_text())
    decision = ask(data, identity)
    ask(data, identity | {"has_state": True, "cluster_id": decision["cluster_id"], "starts": identity["starts"] + 1})
    return decision | {"peers": decision["founders" if decision["decision"] == "bootstrap" else "voters"]}


def serve(status: Callable[[], Json], change: Callable[[Json], None], **fields: object) -> None:
    """Reports `status()` with `fields` until the server must stop. `change` carries out a step, or raises OSError."""
    error = None
    while True:
        step, error = put("/v1/server/status", status() | fields | {"error": error}).get("step"), None
        if step and step["action"] == "stop":
            return
        try:
            if step:
                change(step)
        except OSError as failure:
            error = describe(failure)


def ask(data: Path, identity: Json) -> Json:
    """Stores the server's identity with its data, and asks until the agent lets it start."""
    write_durably(data / "identity.json", json.dumps(identity))
    while "voters" not in (decision := put("/v1/server", identity | {"once": True, "begun": True})):
        if decision.get("move_data_aside"):
            sys.exit(f"moved the old data to {data.rename(f'{data}.old-{time.time_ns()}')}")
        time.sleep(1)
    return decision


def put(route: str, body: Json) -> Json:
    """Calls the local agent. Returns an empty response after an error, because the server must outlive its agent."""
    request = Request("http://127.0.0.1:7947" + route, json.dumps(body).encode(), method="PUT")
    request.add_header("Content-Type", "application/json")
    try:
        if os.access(TOKEN_FILE, os.R_OK):
            request.add_header("Authorization", "Bearer " + TOKEN_FILE.read_text("utf-8-sig").strip())
        return dict(json.load(urlopen(request, timeout=30)))
    except (OSError, HTTPException) as error:
        print(route, describe(error), file=sys.stderr)
        time.sleep(1)
        return {}


def describe(error: Exception) -> str:
    return error.read().decode() if isinstance(error, HTTPError) else str(error)


def write_durably(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.with_suffix(".new").open("w") as file:
        print(text, file=file, flush=True)
        os.fsync(file)
    path.with_suffix(".new").replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
