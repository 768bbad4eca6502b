"""Passes on what an outside service says about a failure: as one printable line without our secrets."""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from urllib.parse import quote, quote_plus

from proconsul.util.printable import printable
from proconsul.util.redact import HIDDEN, redact_credentials

QUOTED_CHARS_MAX = 700
"""Some services respond with a whole page. An error of Let's Encrypt can end in a link of 300 characters."""
SECRET_CHARS_MIN = 4
"""Shorter values are not replaced, since that would only garble the text."""
_READ_CHARS_MAX = 64 * 1024
_FIELDS = ("error_description", "message", "Message", "detail", "reason", "error", "errors")
"""Where OAuth, Kubernetes, Vault, RFC 9457 and the clouds put their explanations, the best first."""


def explanation_in(body: str) -> str:
    """Returns the explanation in the JSON or XML body of an error, or else its text. Pass it to `quoted`."""
    body = body[:_READ_CHARS_MAX]
    with suppress(ValueError, RecursionError):
        return _message(json.loads(body)) or body
    found = [re.search(rf"<{tag}>([^<]*)</{tag}>", body) for tag in ("Code", "Message")]
    return ": ".join(match[1] for match in found if match) or re.sub(r"<[^<>]*>", " ", body)


def _message(found: object) -> str:
    match found:
        case str():
            return found
        case list():
            return "; ".join(filter(None, map(_message, found)))
        case dict():
            return next(filter(None, (_message(found.get(name)) for name in _FIELDS)), "")
        case _:
            return ""


def quoted(text: str, secrets: Iterable[str] = ()) -> str:
    """Returns a service's text for a message or a log. `secrets` are those that it may have received."""
    forms = {form for secret in secrets for form in _encodings(secret)}
    for form in sorted(forms, key=len, reverse=True):
        text = text.replace(form, HIDDEN)
    line = " ".join(text.split())
    start = printable(redact_credentials(line[:QUOTED_CHARS_MAX]))
    return start if len(line) <= QUOTED_CHARS_MAX else f"{start} ..."


def _encodings(secret: str) -> Iterator[str]:
    """Yields the forms in which a secret, or a word of it, appears in URLs, JSON and Python's errors."""
    for part in (secret, *secret.split()):
        if len(part) >= SECRET_CHARS_MIN:
            raw = part.encode(errors="replace")
            yield from (part, quote(raw, safe=""), quote(raw), quote_plus(raw))
            yield from (json.dumps(part)[1:-1], repr(part)[1:-1])
