"""Reads the value of `setup -http-proxy`. No error quotes a password."""

import os

from proconsul.host.setup.enrolment import environment_proxy
from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError, file_errors


def read_proxy_url(source: str) -> str | None:
    """Returns the URL, "" for no proxy, or None to keep the present choice. Raises `CommandError`."""
    if source in ("", "none"):
        return "" if source else None
    if "@" in source[1:] and (not source.startswith("@") or "://" in source):
        raise CommandError(
            "Other users can see a password in a command line: put the URL into a file, and give"
            " -http-proxy @FILE"
        )
    if source != "env" and os.path.isfile(source):
        raise CommandError(f"-http-proxy: {source} is a file. To read it, give @{source}")
    url = environment_proxy() if source == "env" else source
    if source.startswith("@"):
        with file_errors("Cannot read the proxy", source[1:]):
            url = text_file.read(source[1:])
    if not url.strip():
        empty = "HTTPS_PROXY, which sudo drops," if source == "env" else source[1:]
        raise CommandError(f"-http-proxy: {empty} is empty. To use no proxy, give -http-proxy none")
    return url
