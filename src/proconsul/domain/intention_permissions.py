"""The permissions of an intention, which judge single HTTP requests.

They follow `agent/structs/config_entry_intentions.go` of Consul 1.9 and later.
"""

from __future__ import annotations

from proconsul.domain.base import GoStruct


class IntentionHTTPHeaderPermission(GoStruct, frozen=True, gc=False):
    """A condition for one header. Exactly one of `present` and the patterns is set."""

    name: str = ""
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    contains: str = ""
    regex: str = ""
    invert: bool = False
    """An inverted condition also matches a request that lacks the header."""
    ignore_case: bool = False


class IntentionHTTPPermission(GoStruct, frozen=True, gc=False):
    """A request matches if it fits everything that is set."""

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    header: list[IntentionHTTPHeaderPermission] | None = None
    methods: list[str] | None = None


class IntentionPermission(GoStruct, frozen=True, gc=False):
    """Allows or denies the requests that match."""

    action: str = ""
    http: IntentionHTTPPermission | None = None
