"""Lets the console query a metrics backend that the browser cannot reach.

Settings and permissions are those of `UIMetricsProxy` in Consul's agent/ui_endpoint.go. This is not a
general reverse proxy: only the path and the query go out, and only the status and the body come back.

No header of the browser is forwarded, and redirects are neither followed nor passed on. Four queries run at a
time, and each may take 20 s and return 16 MiB.
"""

import asyncio
from urllib.parse import urlsplit

from proconsul.config.ui_metrics import is_plain_path
from proconsul.domain.errors import PermissionDeniedError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.query import ApiRequest, split_target
from proconsul.interfaces.http.responses import JSON_HEAD
from proconsul.net.http import Response
from proconsul.net.http.fetch import fetch
from proconsul.net.http.message import STATUS_LINES
from proconsul.settings.http import UiMetrics
from proconsul.util.gourl import parse_url
lazy from proconsul.net.http.client import ClientResponse

TIMEOUT_S = 20.0
"""It includes the wait for a free slot."""
RESPONSE_BYTES_MAX = 16 << 20
_SETTING = "ui_config.metrics_proxy"
_TEXT_HEAD = b"Content-Type: text/plain; charset=utf-8\r\n"
_INERT_HEAD = b"X-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n"
"""Responses have the console's origin, so a browser must never run one as a page or a script."""


async def metrics_proxy(api: HttpApi, req: ApiRequest) -> Response:
    """Forwards a query to the metrics backend, with its parameters."""
    settings = api.config.ui_metrics
    if not api.config.ui.enabled:
        raise HttpError(404, "UI is not enabled: set ui_config.enabled")
    if not settings.base_url:
        raise HttpError(404, f"Metrics proxy is not enabled: set {_SETTING}.base_url")
    if req.has("token"):
        raise bad_request("?token would reach the metrics backend: use the header X-Consul-Token")
    if not (await api.agent.access.authorizer(api.token(req))).reads_whole_catalog():
        raise PermissionDeniedError("metrics need a token that may read all services and all nodes")
    target = _target(settings, req)
    try:
        async with asyncio.timeout(TIMEOUT_S), api.metrics_queries.slot():
            return _relay(await _fetch(settings, target))
    except TimeoutError:
        raise HttpError(504, f"The metrics backend did not answer within {TIMEOUT_S:g} s") from None
    except OSError as error:
        raise _bad_gateway(f"cannot be reached ({error.strerror or error})") from None
    except ValueError:  # its message quotes the response, which may repeat our headers
        raise _bad_gateway("sent no valid HTTP response") from None


def _target(settings: UiMetrics, req: ApiRequest) -> str:
    """Returns the path and query for the backend. Raises `HttpError`."""
    path = f"{urlsplit(settings.base_url).path}/{req.rest}"
    query = split_target(req.request.target)[1].decode(errors="replace")
    if not is_plain_path(path):
        raise bad_request("Invalid path.")
    if settings.path_allowlist and path not in settings.path_allowlist:
        raise HttpError(403, f"The path is not in {_SETTING}.path_allowlist")
    return f"{path}?{query}" if query else path


async def _fetch(settings: UiMetrics, target: str) -> ClientResponse:
    return await fetch(
        "GET",
        parse_url(settings.base_url)._replace(target=target),
        {name: [value] for name, value in settings.add_headers.items()},
        body_bytes_max=RESPONSE_BYTES_MAX,
        response_bytes_max=RESPONSE_BYTES_MAX,
    )


def _relay(response: ClientResponse) -> Response:
    """Passes on results, and the errors of queries. Raises `HttpError` for everything else."""
    status = response.status
    is_json = response.content_type.startswith("application/json")
    if status in {401, 403, 407}:
        raise _bad_gateway(f"refuses the agent with status {status}", "add_headers")
    if status != 200 and not (is_json and status >= 400 and status in STATUS_LINES):
        raise _bad_gateway(f"answered with status {status}")
    if not response.is_complete:
        limit = f"{RESPONSE_BYTES_MAX >> 20} MiB"
        raise HttpError(502, f"The metrics backend's response was cut off, or exceeds {limit}")
    return Response(status, response.body, (JSON_HEAD if is_json else _TEXT_HEAD) + _INERT_HEAD)


def _bad_gateway(problem: str, setting: str = "base_url") -> HttpError:
    return HttpError(502, f"The metrics backend {problem}: check it, and {_SETTING}.{setting}")
