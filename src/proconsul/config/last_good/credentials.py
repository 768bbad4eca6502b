"""Keeps the copy of a file from bringing back a credential that the present file has withdrawn.

Credentials are tokens, keys, passwords, HTTP headers and the URLs for alerts. The default policies are
treated like them, because `allow` grants access as a token does. The copy supplies all other settings:

    the present file     its credentials
    can be parsed        are used, and none of the copy's
    cannot be parsed     are those of the copy that its text still assigns to the same key, outside comments
    was deleted          are none

This module does no I/O.

If one credential of a parsed file is invalid, all files count as if they could not be parsed. Such files keep
some credentials because a service with its token there may be the way in. An unreadable file counts as
deleted. A secret inside another string, such as a cloud's key in `retry_join`, stays as in the copy.

If a broken file has lost a key of scheduled snapshots, they are off, because the default schedule would save
them unencrypted.
"""

import json
import re
from typing import Any

from proconsul.config.decode import Tree

_CREDENTIAL = re.compile(
    r"secret|password|(tokens?|invitation|private_?key|access_key_id|pub_keys|headers?|_policy)$"
    r"|^(encrypt(_to)?|urls|heartbeat_url)$",
    re.IGNORECASE,
)
_COMMENT = re.compile(r'("(?:[^"\\\n]|\\.)*+")|(?:#|//)[^\n]*|/\*.*?(?:\*/|\Z)', re.DOTALL)
"""Group 1 is a string, in which no comment begins."""


def is_credential(key: str) -> bool:
    """Returns True if everything at and below this key has to be as in the present file."""
    return _CREDENTIAL.search(key) is not None


def with_credentials_of(present: Tree, copy: Tree) -> Tree:
    """Returns the settings of `copy` with the credentials of `present`."""
    result = {key: value for key, value in present.items() if is_credential(key)}
    for key in (key for key in {**copy, **present} if not is_credential(key)):
        old = copy.get(key)
        new = present.get(key)
        if isinstance(old, list):
            result[key] = [_item_with_credentials(new, item) for item in old]
        elif isinstance(old, dict):
            result[key] = with_credentials_of(new if isinstance(new, dict) else {}, old)
        elif key in copy:
            result[key] = old
        elif isinstance(new, dict) and (added := with_credentials_of(new, {})):
            result[key] = added
    return result


def _item_with_credentials(present: object, item: Any) -> Any:
    """An item of a list, such as a service, gets only the credentials of the same item."""
    if not isinstance(item, dict):
        return item
    blocks = [row for row in present if isinstance(row, dict)] if isinstance(present, list) else []
    same = next((row for row in blocks if _identity(row) == _identity(item)), {})
    return with_credentials_of(same, item)


def _identity(item: Tree) -> object:
    return item.get("id") or item.get("name") or with_credentials_of({}, item)


def without_withdrawn(present_text: str, copy: Tree) -> Tree:
    """Returns `copy` without the credentials that the text of a broken file no longer assigns."""
    text = _COMMENT.sub(lambda found: found[1] or " ", present_text)

    def is_kept(key: str, value: object, is_below_credential: bool) -> bool:
        if not (is_below_credential and isinstance(value, str)) or value == "deny":
            return True
        quoted = re.escape(json.dumps(value, ensure_ascii=False))
        assignment = rf'(?<![\w-])(?i:{re.escape(key)})"?\s*[=:]\s*(\[[^\]]*)?{quoted}'
        return re.search(assignment, text) is not None

    def pruned(key: str, value: Any, is_below: bool) -> Any:
        if isinstance(value, list):
            return [pruned(key, item, is_below) for item in value if is_kept(key, item, is_below)]
        if not isinstance(value, dict):
            return value
        kept = {}
        for name, item in value.items():
            is_guarded = is_below or is_credential(name)
            if is_kept(name, item, is_guarded):
                kept[name] = pruned(name, item, is_guarded)
        return kept

    result: Tree = pruned("", copy, False)
    return result
