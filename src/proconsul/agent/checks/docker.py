"""Runs a command in a Docker container through the engine's HTTP API (`agent/checks/docker.go`)."""

import asyncio
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from proconsul.agent.checks.network import ProbeError
from proconsul.agent.checks.scripts import ScriptResult, captured
from proconsul.net.http.limits import RESPONSE_BYTES_MAX
from proconsul.runtime.workers import load
lazy from proconsul.net.http.client import send_request

DEFAULT_HOST = "unix:///var/run/docker.sock"


class DockerHost(NamedTuple):
    """The engine's address: the path of a Unix socket, or host and port, and a prefix for all paths."""

    socket: str
    host: str = ""
    port: int = 0
    base: str = ""


def parse_host(text: str) -> DockerHost:
    """Parses `unix:///var/run/docker.sock` or `tcp://host:port`. Raises `ProbeError`."""
    scheme, separator, rest = text.partition("://")
    if not separator:
        raise ProbeError(f"unable to parse docker host `{text}`")
    if scheme == "unix":
        return DockerHost(rest)
    try:
        parts = urlsplit(f"tcp://{rest}")
        return DockerHost("", parts.hostname or "", parts.port or 2375, parts.path.rstrip("/"))
    except ValueError as error:
        raise ProbeError(f"unable to parse docker host `{text}`: {error}") from error


async def run_in_container(
    host: DockerHost, container: str, command: Sequence[str], output_max: int
) -> ScriptResult:
    """Runs `command` in a container until it exits. Raises `ProbeError` with Consul's message."""
    stopped = f"since container {container} is paused or stopped"
    request = {
        "AttachStdin": False, "AttachStdout": True, "AttachStderr": True, "Tty": False,
        "Cmd": list(command),
    }  # fmt: skip

    async def call(action: str, path: str, body: object, errors: Mapping[int, str]) -> bytes:
        failed = f"{action} exec failed"
        try:
            status, data = await _request(host, path, body)
        except (OSError, ValueError) as error:
            raise ProbeError(f"{failed} for container {container}: {error}") from error
        if status == (201 if action == "create" else 200):
            return data
        shown = data[:1024].decode(errors="replace")
        unexpected = f"for container {container} with status {status}: {shown}"
        raise ProbeError(f"{failed} {errors.get(status, unexpected)}")

    path = f"/containers/{quote(container, safe='')}/exec"
    unknown = f"for unknown container {container}"
    created = await call("create", path, request, {404: unknown, 409: stopped})
    exec_id = quote(
        _field(body=created, name="Id", default="", action="create", container=container), safe=""
    )
    path = f"/exec/{exec_id}"
    unknown = f"for container {container}: invalid exec id {exec_id}"
    output = await call(
        "start", f"{path}/start", {"Detach": False, "Tty": True}, {404: unknown, 409: stopped}
    )
    state = await call("inspect", f"{path}/json", None, {404: unknown})
    return ScriptResult(
        _field(body=state, name="ExitCode", default=0, action="inspect", container=container),
        captured(output, output_max),
    )


def _field(body: bytes, name: str, default: Any, action: str, container: str) -> Any:
    try:
        return type(default)(json.loads(body).get(name, default))
    except (ValueError, AttributeError, TypeError, RecursionError) as error:
        raise ProbeError(
            f"{action} exec response for container {container} cannot be parsed: {error}"
        ) from error


async def _request(host: DockerHost, path: str, body: object) -> tuple[int, bytes]:
    """Sends a POST, or a GET if `body` is None. Returns status and body. Raises OSError, ValueError."""
    await load("proconsul.net.http.client")
    if host.socket:
        reader, writer = await asyncio.open_unix_connection(host.socket)
    else:
        reader, writer = await asyncio.open_connection(host.host, host.port)
    try:
        response = await send_request(
            reader,
            writer,
            method="GET" if body is None else "POST",
            target=host.base + path,
            headers={"Host": [host.host or "docker"], "Content-Type": ["application/json"]},
            body=[] if body is None else [json.dumps(body).encode()],
            body_bytes_max=RESPONSE_BYTES_MAX,
        )
    finally:
        writer.transport.abort()
    return response.status, response.body
