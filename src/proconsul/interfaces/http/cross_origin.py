"""Protects against cross-site request forgery (CSRF), by the rules of Go's `http.CrossOriginProtection`.

A browser sends a POST for any web page, without asking first. It then has the anonymous or the agent's
default token. Other programs send neither `Sec-Fetch-Site` nor `Origin`, and are not affected. This does not
protect against DNS rebinding, where the page has the same origin.
"""

from collections.abc import Mapping

from proconsul.interfaces.http.errors import HttpError
from proconsul.net.http import Request

READS_WITH_EFFECTS = ("/v1/agent/connect/ca/leaf/", "/v1/snapshot", "/debug/pprof/")
"""A GET of these paths signs a certificate, writes a snapshot or starts the profiler."""


def refuse_cross_origin(request: Request, response_headers: Mapping[str, str]) -> None:
    """Raises a 403 if a page of another origin sent the request, unless the CORS headers admit it."""
    origin = request.header(b"origin").lower()
    if site := request.header(b"sec-fetch-site"):
        is_own = site in ("same-origin", "none")
    elif not origin:
        return
    else:  # browsers send that header only over HTTPS and to localhost
        hosts = {request.header(name).lower() for name in (b"host", b"x-forwarded-host")} - {""}
        is_own = origin.partition("://")[2] in hosts
    if not is_own and not any(
        name.lower() == "access-control-allow-origin" and value.lower() in ("*", origin)
        for name, value in response_headers.items()
    ):
        raise HttpError(
            403,
            "Cross-origin request refused. To admit the web page, name its origin as "
            "Access-Control-Allow-Origin in http_config.response_headers",
        )
