"""Makes the fields of an event safe to write: bounded, valid Unicode, and without misplaced secrets.

`audit.objects` keeps secrets out. This is the second defence, for a client that sends one in place of a name.

Callers choose their names, and some of them choose secrets too, so redaction must not let them hide what they
have changed. A name that is not written in full is therefore identified by its digest.

The digest follows the name, as `key_sha256` or `endpoint_sha256`, and equals `printf %s NAME | sha256sum`.
A legacy token may have any name as its secret. So in a request that may have taken effect, the caller's
secret is hidden in names only if it is a UUID, or appears in the agent's configuration.
"""

import hashlib
import re
from collections.abc import Callable
from typing import Any

from proconsul.audit.objects import listed_fields
from proconsul.util.redact import HIDDEN, SECRET_CHARS_MIN, redact_credentials

CHARS_MAX = 512

# Padding must not hide a write, and a request without permissions must not cause a long line.
ITEMS_MAX = 4096
UNSUCCESSFUL_ITEMS_MAX = 16

_UUID = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8}")
_UUID_CHARS = 36
_JWT = re.compile(r"\beyJ[\w-]+\.eyJ[\w.-]+")
_FREE_TEXTS = frozenset(("description", "user_agent", "host", "forwarded_for", "query_params"))
"""These fields identify no object."""


class Redactor:
    """Redacts the fields of one event."""

    def __init__(
        self,
        secret: str,
        is_secret: Callable[[str], bool],
        items_max: int,
        *,
        keeps_names: bool = False,
    ) -> None:
        """`secret` is the request's token. `is_secret` recognises the secrets of all tokens.

        With `keeps_names`, a `secret` that is not a UUID is hidden only in free text. A legacy token may have
        any string as its secret, such as the name of a key or of an RPC.
        """
        self._secret = secret if len(secret) >= SECRET_CHARS_MIN else ""
        self._secret_in_names = "" if keeps_names and not _UUID.fullmatch(secret) else self._secret
        self._is_secret = is_secret
        self._items_max = items_max

    def redact(self, value: Any, *, is_name: bool = False) -> Any:
        """Returns plain JSON values without empty fields. Of a struct, only the listed fields remain.

        With `is_name`, a field `F` whose strings were changed is followed by `F_sha256`.
        """
        if isinstance(value, str):
            return self._string(value, self._secret_in_names if is_name else self._secret)
        if isinstance(value, int):
            return value
        if isinstance(value, list | tuple):
            omitted = len(value) - self._items_max
            items = [self.redact(item, is_name=is_name) for item in value[: self._items_max]]
            return [*items, {"omitted": omitted}] if omitted > 0 else items
        fields = value if isinstance(value, dict) else listed_fields(value)
        shown: dict[str, Any] = {}
        for name, item in fields.items():
            if item:
                identifies = is_name and name not in _FREE_TEXTS
                shown[name] = self.redact(item, is_name=identifies)
                if identifies and (digest := self._digest(item, shown[name])):
                    shown[f"{name}_sha256"] = digest
        return shown

    def _digest(self, whole: Any, shown: Any) -> str | list[str] | None:
        """Returns the digest of a string that was changed, or those of the changed strings in a list."""
        if isinstance(whole, list | tuple):
            digests = map(self._digest, whole[: self._items_max], shown, strict=False)
            return [digest for digest in digests if isinstance(digest, str)]
        if isinstance(whole, str) and whole != shown:
            return hashlib.sha256(whole.encode(errors="backslashreplace")).hexdigest()
        return None

    def _string(self, whole: str, secret: str) -> str:
        if len(whole) < SECRET_CHARS_MIN and whole.isascii() and "=" not in whole:
            return whole
        text = whole.replace(secret, HIDDEN) if secret else whole
        is_cut = len(text) > CHARS_MAX + _UUID_CHARS
        text = text[: CHARS_MAX + _UUID_CHARS]
        if len(text) >= _UUID_CHARS:
            text = _UUID.sub(lambda found: HIDDEN if self._is_secret(found[0]) else found[0], text)
            text = _JWT.sub(HIDDEN, text) if "eyJ" in text else text
        if "=" in text or "@" in text:
            text = redact_credentials(text)
        if is_cut:  # the end may be the beginning of a secret
            text = f"{text[:-_UUID_CHARS]}... ({len(whole)} characters)"
        return text if text.isascii() else text.encode(errors="backslashreplace").decode()
