"""Parses the names of sources and destinations in the URLs of intentions."""

from collections.abc import Container

from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.called_sites import cannot_tell
from proconsul.domain.mesh.destination_names import Scope, split_scope
from proconsul.domain.mesh.source_names import split_datacenter
from proconsul.interfaces.http.errors import (
    HttpError,
    refused,
)
from proconsul.util.goquote import go_quote


def parse_datacenter(parameter: str, text: str) -> tuple[str, str]:
    """Returns the datacenter, which may be empty, and the rest of a service's name."""
    try:
        return split_datacenter(text)
    except ValueError as error:
        raise refused(f"{parameter} {go_quote(text)} is invalid: {error}") from None


def parse_scope(parameter: str, text: str) -> tuple[Scope, str]:
    """Returns the scope, which may be empty, and the rest of a destination's name."""
    try:
        return split_scope(text)
    except ValueError as error:
        raise refused(f"{parameter} {go_quote(text)} is invalid: {error}") from None


def called_datacenter(parameter: str, text: str) -> tuple[str, str]:
    """Returns the datacenter, which may be empty, and the rest of the name of one called service."""
    scope, service = parse_scope(parameter, text)
    if scope.group:
        raise refused(
            f"{parameter} {go_quote(text)} is invalid: the members of a group can decide differently,"
            f" so name one as dc:DATACENTER/{service}"
        )
    return scope.datacenter, service


def require_known_there(scope: Scope, asked: str, branches: Container[str]) -> None:
    """Raises `HttpError` if the datacenter that was `asked` is a branch, and the scope is another site's."""
    if asked in branches and scope and scope.datacenter != asked:
        raise refused(cannot_tell(asked, scope.datacenter or str(scope)))


def parse_source(text: str) -> tuple[str, m.IntentionMatchEntry]:
    """Parses `[peer:PEER/][namespace/]name`. The peer is empty for a service of ours."""
    peer, _, name = text.removeprefix("peer:").partition("/")
    if text.startswith("peer:") and peer:
        return peer, parse_service("source", name)
    return "", parse_service("source", text)


def parse_service(parameter: str, text: str) -> m.IntentionMatchEntry:
    """Parses `name` or `namespace/name`."""
    first, slash, rest = text.partition("/")
    if slash and first.startswith("peer:"):
        raise refused(f"{parameter} {go_quote(text)} is invalid: cannot specify a peer here")
    if parse_datacenter(parameter, text)[0]:
        raise refused(f"{parameter} {go_quote(text)} is invalid: cannot specify a datacenter here")
    if slash and first.startswith("group:"):
        raise refused(f"{parameter} {go_quote(text)} is invalid: only a destination can be a group")
    if "/" in rest:
        raise HttpError(
            500, f"{parameter} {go_quote(text)} is invalid: input can contain at most one '/'"
        )
    return m.IntentionMatchEntry(first, rest) if slash else m.IntentionMatchEntry("default", first)
