"""The URLs of outgoing HTTP requests, and their proxies, with the rules of Go's `net/url` and `httpproxy`."""

import base64
import ipaddress
import re
from collections.abc import Mapping
from contextlib import suppress
from string import punctuation
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes, urlsplit

from proconsul.util.address import host_port, is_ip

LOOPBACK_NETWORKS = "127.0.0.0/8", "::1"
_PORTS = {"http": 80, "https": 443}
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_CREDENTIALS = re.compile(r"^( *\w+://)([^/?#]*)(?=@)")
_BAD_ESCAPE = re.compile(r"%(?![0-9a-fA-F]{2})")
_ESCAPED_PATH = re.compile(r"[\w!$%&'()*+,./:;=@\[\]~-]*", re.ASCII)


class Url(NamedTuple):
    """The parts of an http:// or https:// URL that a request needs. All are ASCII."""

    scheme: str
    host: str
    port: int
    authority: str
    """The value of the Host header."""
    target: str
    """The path and the query."""
    authorization: str
    """The value of the Authorization header for the URL's user and password; "" without them."""

    @property
    def absolute(self) -> str:
        """The whole URL without its credentials."""
        return f"{self.scheme}://{self.authority}{self.target}"


def with_escaped_credentials(url: str) -> str:
    """Returns the URL for `urlsplit`, which takes brackets in a password for those of an IPv6 address."""
    return _CREDENTIALS.sub(lambda found: found[1] + quote(found[2], safe="%:"), url)


def parse_url(text: str) -> Url:
    """Parses a URL. A port without a host means this machine. Raises ValueError."""
    if _CONTROL.search(text):
        raise ValueError("invalid control character in URL")
    text = with_escaped_credentials(text)
    parts = urlsplit(text)
    userinfo, has_user, authority = parts.netloc.rpartition("@")
    if parts.scheme not in _PORTS or not authority or parts.port == 0:
        raise ValueError("a URL must begin with http:// or https:// and contain a host")
    if _BAD_ESCAPE.search(userinfo) or _BAD_ESCAPE.search(parts.path):
        raise ValueError("invalid URL escape: write a percent sign as %25")
    host = (parts.hostname or "127.0.0.1").replace("%25", "%")
    path = parts.path or "/"
    if not authority.isascii():
        host = host.encode("idna").decode()
        authority = f"{host}:{parts.port}" if parts.port else host
    if not _ESCAPED_PATH.fullmatch(path):
        path = quote(unquote_to_bytes(path), safe="$&+,/:;=@")
    if "?" in text.partition("#")[0]:
        path += f"?{quote(parts.query, safe=punctuation)}"
    credentials = unquote_to_bytes(userinfo if ":" in userinfo else f"{userinfo}:")
    basic = f"Basic {base64.b64encode(credentials).decode()}" if has_user else ""
    return Url(
        scheme=parts.scheme,
        host=host,
        port=parts.port or _PORTS[parts.scheme],
        authority=authority,
        target=path,
        authorization=basic,
    )


def is_downgrade(source: Url, target: Url) -> bool:
    """Returns True if a link or a redirect leads from TLS to plain text."""
    return (source.scheme, target.scheme) == ("https", "http")


def proxy_for(url: Url, environment: Mapping[str, str]) -> Url | None:
    """Returns the proxy of `HTTP_PROXY` or `HTTPS_PROXY`, or None for a direct connection.

    The hosts of `NO_PROXY` and loopback addresses are reached directly. Raises ValueError.
    """

    def variable(name: str) -> str:
        return environment.get(name) or environment.get(name.lower(), "")

    name = f"{url.scheme.upper()}_PROXY"
    if not (proxy := variable(name)) or url.host == "localhost":
        return None
    patterns = [*LOOPBACK_NETWORKS, *variable("NO_PROXY").lower().split(",")]
    if any(_matches(pattern.strip(), url) for pattern in patterns):
        return None
    with suppress(ValueError):
        if (found := parse_url(proxy if "://" in proxy else f"http://{proxy}")).scheme == "http":
            return found
    raise ValueError(f"{name} must be an http:// URL: correct it, or add {url.host} to NO_PROXY")


def _matches(pattern: str, url: Url) -> bool:
    if pattern in ("*", url.host, host_port((url.host, url.port))):
        return True
    if is_ip(url.host):
        with suppress(ValueError):
            return ipaddress.ip_address(url.host) in ipaddress.ip_network(pattern, strict=False)
        return False
    domain = pattern.removesuffix(f":{url.port}").removeprefix("*.").removeprefix(".")
    return bool(domain) and url.host.endswith(f".{domain}")
