"""Parses the names of sources and destinations in the URLs, bodies and IDs of intentions."""

import re
from collections.abc import Container
from copy import replace

from msgspec import UNSET

from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.called_sites import cannot_tell
from proconsul.domain.mesh.config_entries.intention_permissions import SOURCE_DESTINATION
from proconsul.domain.mesh.destination_names import Scope, scope_of, split_scope, with_scope
from proconsul.domain.mesh.intentions.types import SOURCE_CONSUL, Intention, completed
from proconsul.domain.mesh.source_names import split_datacenter, with_datacenter
from proconsul.interfaces.http.errors import (
    HttpError,
    refused,
)
from proconsul.util.goquote import go_quote

_ID_WITH_NAMES = re.compile("site-((?:[0-9a-f]{2})+)-((?:[0-9a-f]{2})+)")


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


def with_sites_of_names(row: Intention) -> Intention:
    """Moves the sites from the names in a body to their fields, which Consul's Go client lacks."""
    try:
        datacenter, source = split_datacenter(row.source_name)
        scope, destination = split_scope(row.destination_name)
    except ValueError:  # The leader refuses such a name, unless a service can have it.
        return row
    if datacenter and not row.source_datacenter:
        row = replace(row, source_name=source, source_datacenter=datacenter)
    if not scope or row.is_scoped:
        return row
    is_plain = row.source_type in ("", SOURCE_CONSUL)
    return replace(
        row,
        source_type=SOURCE_DESTINATION if is_plain else row.source_type,
        destination_name=destination,
        destination_datacenter=scope.datacenter or UNSET,
        destination_group=scope.group or UNSET,
    )


def with_sites_in_names(row: Intention) -> Intention:
    """Undoes `with_sites_of_names`."""
    return replace(
        row,
        source_type=SOURCE_CONSUL,
        source_name=with_datacenter(row.source_datacenter or "", row.source_name),
        destination_name=with_scope(scope_of(row), row.destination_name),
        source_datacenter=UNSET,
        destination_datacenter=UNSET,
        destination_group=UNSET,
        covered_datacenters=UNSET,
    )


def id_of_names(row: Intention) -> str:
    """Returns the ID for an intention with a site. The servers store none, so it encodes both names."""
    row = with_sites_in_names(row)
    names = (row.source_name, row.destination_name)
    return "site-" + "-".join(name.encode(errors="surrogateescape").hex() for name in names)


def names_in_id(intention_id: str) -> Intention | None:
    """Returns an intention with only the names in an ID of `id_of_names`, or None for any other ID."""
    if not (match := _ID_WITH_NAMES.fullmatch(intention_id)):
        return None
    source, to = (bytes.fromhex(name).decode(errors="surrogateescape") for name in match.groups())
    return with_sites_of_names(completed(Intention(source_name=source, destination_name=to)))
