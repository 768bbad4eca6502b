"""Requests of the HTTP interface, on an agent in memory."""

import json
from typing import Any

from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.routes import build_api
from proconsul.net.http import Request, Response
from tests.support.blocking import run_blocking
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import FakeAgent


def make(agent: FakeAgent | None = None, **config: Any) -> tuple[HttpApi, FakeAgent]:
    agent = agent or FakeAgent()
    return build_api(agent, runtime_config(**config)), agent


async def send_request(
    api: HttpApi, method: str, target: str, body: bytes | str = b"", **headers: str
) -> Response:
    request = Request(method, target.encode(), ("127.0.0.1", 5))
    request.body = body.encode() if isinstance(body, str) else body
    request.headers = {k.replace("_", "-").lower().encode(): v.encode() for k, v in headers.items()}
    response = api(request)
    return response if isinstance(response, Response) else await response


def get(api: HttpApi, target: str, **headers: str) -> Response:
    return run_blocking(send_request(api, "GET", target, **headers))


def put(api: HttpApi, target: str, body: Any = b"") -> Response:
    raw = body if isinstance(body, (bytes, str)) else json.dumps(body)
    return run_blocking(send_request(api, "PUT", target, raw))
