"""The agent's own watches (`watches` in its configuration; `agent/watch_handler.go`).

Each asks this agent's HTTP API, within the process, and hands what changed to a command or a URL.
"""

import asyncio
import hashlib
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from proconsul.agent.checks.network import ProbeError, http_probe
from proconsul.agent.checks.scripts import OutputTail
from proconsul.domain.api.watches import WatchError, WatchPlan, WatchProgress, parse_watch
from proconsul.domain.golang.json import to_json
from proconsul.interfaces.http.api import HttpApi
from proconsul.net.http import Request, Response
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.subprocesses import CommandFailed, shell_command, start_command
from proconsul.runtime.workers import compute
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.goduration import parse_duration
from proconsul.util.goquote import go_quote
from proconsul.util.redact import redact_credentials

log = logging.getLogger("proconsul.watch")

OUTPUT_BYTES = 4 * 1024
HTTP_TIMEOUT_S = 10.0
COMMAND_S = 24 * 3600.0
LIST_TYPES = frozenset({"keyprefix", "nodes", "service", "checks"})
"""The watches whose responses are lists that may be long."""
_HTTP_KEYS = frozenset({"path", "method", "timeout", "header", "tls_skip_verify"})


class HttpHandler(Struct, frozen=True):
    """A URL that is called when something changes. `header` has lists of values."""

    path: str
    method: str
    timeout_s: float
    header: Mapping[str, Sequence[str]]
    tls_skip_verify: bool


class ConfiguredWatch(Struct, frozen=True):
    """A watch and its handler: the words of a command, or a URL."""

    watch: WatchPlan
    handler: HttpHandler | tuple[str, ...]


def parse_plans(
    configured: Sequence[Mapping[str, Any]], *, has_http: bool
) -> list[ConfiguredWatch]:
    """The configured watches. Raises `WatchError` with Consul's text."""
    if configured and not has_http:
        raise WatchError("watch plans require an HTTP or HTTPS endpoint")
    return [_plan(params) for params in configured]


def _plan(params: Mapping[str, Any]) -> ConfiguredWatch:
    handler_type = params.get("handler_type", "script")
    if handler_type not in ("http", "script"):
        raise WatchError(f"Handler type '{handler_type}' not recognized")
    kind = params.get("type")
    if isinstance(kind, str) and kind.startswith("connect_"):
        raise WatchError(f"Watch type {kind} is not allowed in agent config")
    try:
        watch = parse_watch({**params, "handler_type": handler_type}, ("handler", "args"))
    except WatchError as error:
        raise WatchError(f"Failed to parse watch: {error}") from None
    rest = watch.rest
    if "handler" in rest:
        log.warning(
            "The 'handler' field in watches has been deprecated and replaced with the 'args' field."
        )
        if not isinstance(rest["handler"], str):
            raise WatchError("Watch handler must be a string")
    given = ("handler" in rest) + ("args" in rest) + (handler_type == "http")
    if given > 1:
        raise WatchError("Only one watch handler allowed")
    if not given:
        raise WatchError("Must define a watch handler")
    if handler_type == "http":
        return ConfiguredWatch(watch, _http_handler(rest["http_handler_config"]))
    if "handler" in rest:
        return ConfiguredWatch(watch, tuple(shell_command(rest["handler"])))
    args = [rest["args"]] if isinstance(rest["args"], str) else rest["args"]
    if not isinstance(args, list) or not all(isinstance(word, str) for word in args):
        raise WatchError("Watch args must be a list of strings")
    return ConfiguredWatch(watch, tuple(args))


def _http_handler(config: Any) -> HttpHandler:
    if isinstance(config, list) and len(config) == 1:
        config = config[0]  # a block of HCL
    problem = "Failed to parse watch: Failed to parse 'http_handler_config': "
    if not isinstance(config, Mapping) or not config.keys() <= _HTTP_KEYS:
        raise WatchError(f"{problem}it takes {', '.join(sorted(_HTTP_KEYS))}")
    if not config.get("path"):
        raise WatchError(f"{problem}Requires 'path' to be set")
    timeout_s = HTTP_TIMEOUT_S
    if raw := config.get("timeout"):
        try:
            timeout_s = parse_duration(str(raw))
        except ValueError as error:
            raise WatchError(f"{problem}Failed to parse timeout: {error}") from None
    header = config.get("header") or {}
    if isinstance(header, list) and len(header) == 1:
        header = header[0]
    if not isinstance(header, Mapping):
        raise WatchError(f"{problem}'header' is not a map")
    return HttpHandler(
        path=str(config["path"]),
        method=str(config.get("method") or "POST"),
        timeout_s=timeout_s,
        header={k: [v] if isinstance(v, str) else list(map(str, v)) for k, v in header.items()},
        tls_skip_verify=bool(config.get("tls_skip_verify", False)),
    )


class Watches:
    """Runs plans until others take their place.

    A plan that stays the same goes on where it is, so that its handler is not run for what it knows.
    """

    def __init__(self, api: HttpApi, scope: TaskScope, *, is_reload: bool = False) -> None:
        """`is_reload` means that the agent has been running without watches."""
        self._api = api
        self._scope = scope
        self._running: list[tuple[ConfiguredWatch, asyncio.Task[None]]] = []
        self._is_reload = is_reload

    def run(self, plans: Sequence[ConfiguredWatch]) -> None:
        """Run these plans and no others. Plans that a reload adds do not report older events."""
        before, self._running = self._running, []
        for plan in plans:
            at = next((at for at, (known, _) in enumerate(before) if known == plan), None)
            self._running.append((plan, self._begin(plan)) if at is None else before.pop(at))
        for _, task in before:
            task.cancel()
        self._is_reload = True

    def _begin(self, plan: ConfiguredWatch) -> asyncio.Task[None]:
        follow = partial(
            self._follow, plan, WatchProgress(plan.watch, old_events=not self._is_reload)
        )
        return self._scope.supervise(f"watch-{plan.watch.type}", follow)

    async def _follow(self, plan: ConfiguredWatch, progress: WatchProgress) -> None:
        while True:
            response = await self._fetch(plan.watch, progress.query())
            if response.status not in (200, 404):
                log.log(
                    logging.ERROR if progress.failed() else logging.DEBUG,
                    "Watch errored: type=%s error=%s retry=%ds",
                    plan.watch.type,
                    go_quote(
                        f"Unexpected response code: {response.status} "
                        f"({response.body.decode('utf-8', 'replace')})"
                    ),
                    QUERY_RETRY_S,
                )
                await asyncio.sleep(QUERY_RETRY_S)
                continue
            if (body := await _news(progress, response)) is not None:
                await _run_handler(plan, body, _index(response))

    async def _fetch(self, watch: WatchPlan, query: dict[str, Any]) -> Response:
        if watch.datacenter:
            query["dc"] = watch.datacenter
        path = quote(watch.path, safe="/-_.~", errors="surrogateescape")
        target = path + "?" + urlencode(query, doseq=True, errors="surrogateescape")
        request = Request("GET", target.encode(), ("127.0.0.1", 0))
        if watch.token:
            request.headers[b"x-consul-token"] = watch.token.encode()
        document = self._api(request)
        return document if isinstance(document, Response) else await document


def _index(response: Response) -> int:
    for line in response.head.split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name.lower() == b"x-consul-index":
            return int(value)
    return 0


def _convert_long(watch: WatchPlan | None, chunks: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Returns a long response in the handler's form, and its hash, so that the watch need not keep it.

    Rows are decoded one at a time to save memory. Without `watch`, the form stays as it is.
    """
    body = b"".join([*chunks, b"\n"])
    if watch is not None:
        rows = map(msgspec.json.decode, msgspec.json.decode(body, type=list[msgspec.Raw]))
        body = b"[%b]\n" % b",".join(to_json(watch.form([row])[0]) for row in rows)
    return body, hashlib.sha256(body).digest()


async def _news(progress: WatchProgress, response: Response) -> bytes | None:
    """Returns the JSON for the handler, or None if nothing has changed."""
    watch = progress.watch
    chunks = response.chunks
    index = _index(response)
    # Handlers get the response about services as it is, unless `-dev` has indented it.
    is_final = watch.type == "services" and chunks and not chunks[0].startswith(b"{\n")
    if is_final or (chunks and watch.type in LIST_TYPES):
        converted, digest = await compute(_convert_long, None if is_final else watch, chunks)
        return converted if progress.is_news(digest, index) else None
    body = b"".join(chunks) or response.body
    document = msgspec.json.decode(body or b"null") if response.status == 200 else None
    is_news, payload = progress.news(document, index)
    return to_json(payload) + b"\n" if is_news else None


async def _run_handler(plan: ConfiguredWatch, body: bytes, index: int) -> None:
    if isinstance(plan.handler, HttpHandler):
        await _call_url(plan.handler, body, index)
        return
    shown = redact_credentials(" ".join(plan.handler))
    try:
        command = await start_command(
            plan.handler, stdin=body, environment={"CONSUL_INDEX": str(index)}
        )
    except CommandFailed as error:
        log.error("Failed to run watch handler: watch_handler=%s error=%s", shown, error)
        return
    tail = OutputTail(OUTPUT_BYTES)
    async with command:
        async for chunk in command.output(OUTPUT_BYTES, COMMAND_S, COMMAND_S):
            tail.add(chunk)
        status = await command.status()
    if status:
        log.error(
            "Failed to run watch handler: watch_handler=%s error=exit status %d", shown, status
        )
    log.debug("watch handler output: watch_handler=%s output=%s", shown, tail.text())


async def _call_url(handler: HttpHandler, body: bytes, index: int) -> None:
    headers = {
        "User-Agent": ["Consul watch"],
        "Content-Type": ["application/json"],
        "X-Consul-Index": [str(index)],
        **handler.header,
    }
    try:
        document = await http_probe(
            handler.path,
            method=handler.method,
            headers=headers,
            body=[body],
            tls_skip_verify=handler.tls_skip_verify,
            timeout_s=handler.timeout_s,
            output_max=OUTPUT_BYTES,
        )
    except (ProbeError, ValueError, OverflowError) as error:  # no URL, a port above 65535
        log.error(
            "Failed to invoke http watch handler: watch=%s error=%s",
            redact_credentials(handler.path),
            redact_credentials(str(error)),
        )
        return
    if not 200 <= document.status <= 299:
        log.error(
            "http watch handler failed with output: watch=%s status=%d output=%s",
            redact_credentials(handler.path),
            document.status,
            bytes(document.body).decode("utf-8", "replace"),
        )
