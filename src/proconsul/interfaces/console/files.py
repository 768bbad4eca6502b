"""Serves the files of the console, or those of `ui_config.dir`.

The files contain nothing about the cluster, so they need no token. They are read for each request, and
an agent whose console nobody opens spends no memory on them. The HTTP API compresses them.

The page has no build step, since a library would need npm. HTML from the agent would cost the agent time at
every keystroke, and scripts would not get the same API. Types are JSDoc comments. `tsc` does not check a
template's markup, so tests open every screen in Chromium. The page needs a browser from the middle of 2024 or
later.

All modules load at the start. Every screen can then say that the agent is gone, and an upgrade does not mix
two versions in a tab.

A tab has at most two blocking queries, because browsers open six HTTP/1.1 connections for all tabs together.
Further reads are polled, and a hidden tab sends nothing. Without HTTPS, three visible tabs can still use up
the connections to one agent.

The token is in `sessionStorage`, so it ends with its tab.
"""

import asyncio
import hashlib
from pathlib import Path

from proconsul.interfaces.http.api import HttpApi, Route
from proconsul.interfaces.http.errors import HttpError
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc.table import Cost

PAGE = Path(__file__).with_name("page")
FILE_BYTES_MAX = 16 << 20
"""A file is in memory while it is sent. Only `ui_config.dir` can have large ones."""

_POLICY_HEAD = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; "
    b"img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    b"frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'\r\n"
    b"Cross-Origin-Opener-Policy: same-origin\r\n"
    b"Referrer-Policy: no-referrer\r\n"
)
"""No policy for Trusted Types is allowed, so the browser refuses to turn any text into markup."""
_MEDIA_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".ico": "image/x-icon",
    ".jpg": "image/jpeg",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".mjs": "text/javascript; charset=utf-8",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".txt": "text/plain; charset=utf-8",
    ".woff2": "font/woff2",
}


def console_routes(content_path: str, directory: str) -> list[Route]:
    """Returns the routes that the console adds to the API. `content_path` begins and ends with a slash.

    The files in `directory` replace the console. They get no security policy, which would break most pages.
    """
    root, policy = (Path(directory), b"") if directory else (PAGE, _POLICY_HEAD)

    async def serve(api: HttpApi, req: ApiRequest) -> Response:
        body, media_type, tag = await asyncio.to_thread(_read, root, req.rest)
        # The tag is weak because it also stands for the compressed file.
        head = policy + f"Cache-Control: no-cache\r\nETag: W/{tag}\r\n".encode()
        if tag in (req.request.header(b"if-none-match") or ""):
            return Response(304, b"", head)
        head += f"Content-Type: {media_type}\r\nX-Content-Type-Options: nosniff\r\n".encode()
        return Response(200, body, head)

    return [Route(content_path, Cost.POINT, ("GET", "HEAD"), serve)]


def _read(root: Path, name: str) -> tuple[bytes, str, str]:
    """Returns the content, media type and entity tag of a file below `root`. Raises `HttpError`."""
    try:
        # A path that leaves `root` and returns to it would reveal the names of the directories above.
        if name.startswith("/") or ".." in name.split("/"):
            raise FileNotFoundError
        path = root / name
        path = (path / "index.html" if path.is_dir() else path).resolve()
        if not path.is_relative_to(root.resolve()) or not path.is_file():
            raise FileNotFoundError
        if path.stat().st_size > FILE_BYTES_MAX:
            raise HttpError(500, f"Files in ui_config.dir may have {FILE_BYTES_MAX >> 20} MiB")
        body = path.read_bytes()
    except OSError, ValueError:
        raise HttpError(404, "The console has no such file") from None
    media_type = _MEDIA_TYPES.get(path.suffix, "application/octet-stream")
    return body, media_type, f'"{hashlib.sha256(body).hexdigest()[:20]}"'
