"""Answers `ACL.Authorize`, which names permissions (`Enforce` in acl/authorizer.go, agent/structs/acl.go)."""

from collections.abc import Callable
from typing import Annotated

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import DomainError
from proconsul.domain.fields import Tag
from proconsul.domain.options import QueryOptions
from proconsul.util.goquote import go_quote


class ACLAuthorizationRequest(GoStruct, frozen=True, gc=False):
    """Asks for `access` to `resource`. `segment` is the name, if the resource has names."""

    resource: str = ""
    segment: str = ""
    access: str = ""


class ACLAuthorizationResponse(GoStruct, frozen=True, gc=False):
    """The request and its response."""

    resource: str = ""
    segment: Annotated[str, Tag.OMIT_EMPTY] = ""
    access: str = ""
    allow: bool = False


class RemoteACLAuthorizationRequest(QueryOptions, frozen=True, gc=False):
    """Several requests to another datacenter about the permissions of `token` there."""

    datacenter: str = ""
    requests: list[ACLAuthorizationRequest] | None = None


def _named(authorizer: Authorizer) -> dict[str, dict[str, Callable[[str], bool]]]:
    return {
        "agent": {"read": authorizer.agent_read, "write": authorizer.agent_write},
        "event": {"read": authorizer.event_read, "write": authorizer.event_write},
        "intention": {"read": authorizer.intention_read, "write": authorizer.intention_write},
        "key": {
            "read": authorizer.key_read,
            "list": authorizer.key_list,
            "write": authorizer.key_write,
            "write-prefix": authorizer.key_write_prefix,
        },
        "node": {"read": authorizer.node_read, "write": authorizer.node_write},
        "query": {"read": authorizer.prepared_query_read, "write": authorizer.prepared_query_write},
        "service": {"read": authorizer.service_read, "write": authorizer.service_write},
        "session": {"read": authorizer.session_read, "write": authorizer.session_write},
    }


def _nameless(authorizer: Authorizer) -> dict[str, dict[str, Callable[[], bool]]]:
    return {
        "acl": {"read": authorizer.acl_read, "write": authorizer.acl_write},
        "keyring": {"read": authorizer.keyring_read, "write": authorizer.keyring_write},
        "mesh": {"read": authorizer.mesh_read, "write": authorizer.mesh_write},
        "peering": {"read": authorizer.peering_read, "write": authorizer.peering_write},
        "operator": {"read": authorizer.operator_read, "write": authorizer.operator_write},
    }


def authorize_all(
    authorizer: Authorizer, requests: list[ACLAuthorizationRequest]
) -> list[ACLAuthorizationResponse]:
    """Returns a response to each request. Raises `DomainError` if one is invalid."""
    named = _named(authorizer)
    nameless = _nameless(authorizer)
    found = []
    for request in requests:
        access = request.access.lower()
        if request.resource in nameless and access in nameless[request.resource]:
            allow = nameless[request.resource][access]()
        elif request.resource in named and access in named[request.resource]:
            allow = named[request.resource][access](request.segment)
        elif request.resource in nameless or request.resource in named:
            raise DomainError(
                f"Invalid access level for {request.resource} resource: {request.access}"
            )
        else:
            raise DomainError(f"Invalid ACL resource requested: {go_quote(request.resource)}")
        found.append(
            ACLAuthorizationResponse(request.resource, request.segment, request.access, allow)
        )
    return found
