"""`ui_config.metrics_provider` and `ui_config.metrics_proxy`: where the console gets its metrics."""

import re
from copy import replace
from urllib.parse import urlsplit

from proconsul.config.merge import Merged
from proconsul.settings.http import UiMetrics

_PROXY = "ui_config.metrics_proxy"
_PROMETHEUS_PATHS = ("/api/v1/query", "/api/v1/query_range")
_PATH = r"(?:/(?!\.\.?(?:/|$))[\w.~:@,=+-]+)*"
_HEADER_NAME = r"[\w!#$%&'*+.^`|~-]+"
_FRAMING = ("accept-encoding", "connection", "content-length", "transfer-encoding")


def is_plain_path(path: str) -> bool:
    """Returns True if no server can take the path for another: it has no `..`, `//`, `;` or escapes."""
    return re.fullmatch(_PATH, path.removesuffix("/"), re.ASCII) is not None


def build(given: UiMetrics, merged: Merged) -> UiMetrics:
    """Raises `SettingError`, which quotes neither the URL nor a header, as they may hold secrets."""
    url = given.base_url.rstrip("/")
    paths = given.path_allowlist
    if url and not _is_base_url(url):
        raise merged.error(
            f"{_PROXY}.base_url",
            f"{_PROXY}.base_url must be a valid http or https URL, without a user or a query",
            "Write it like http://prometheus:9090, and put credentials into add_headers",
        )
    for path in paths:
        if not (path and is_plain_path(path)):
            key = f"{_PROXY}.path_allowlist"
            raise merged.error(
                key, f'{key}: "{path}" is not a plain absolute path', "Write it like /api/v1/query"
            )
    if given.provider == "prometheus" and not paths:
        paths = tuple(urlsplit(url).path + path for path in _PROMETHEUS_PATHS)
    return replace(given, base_url=url, path_allowlist=paths, add_headers=_headers(merged))


def _is_base_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_address = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return has_address and is_plain_path(parts.path) and not re.search(r"[@?#\s]", url)


def _headers(merged: Merged) -> dict[str, str]:
    key = f"{_PROXY}.add_headers"
    headers = {}
    for number, header in enumerate(merged.get(key, ()), 1):
        name = header.get("name", "").lower()
        value = header.get("value", "")
        if name in _FRAMING:
            raise merged.error(key, f"{key} cannot set {name}", "Remove that header")
        if not (re.fullmatch(_HEADER_NAME, name, re.ASCII) and value.isprintable()):
            remedy = "Give it a name like Authorization, and a value without line breaks"
            raise merged.error(key, f"{key}: header {number} is invalid", remedy)
        headers[name] = value
    return headers
