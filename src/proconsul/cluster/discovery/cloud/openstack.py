"""`provider=os`: OpenStack's active servers with an item of metadata.

The request for a token is built here as gophercloud builds it, because libcloud can name a project only by
its name, and cannot start from a token.
"""

import os
import re
from functools import partial
from itertools import chain
from typing import Any

from proconsul.cluster.discovery.cloud.base import (
    REQUEST_S_MAX,
    ApiEndpoint,
    Args,
    CloudProvider,
    Secrets,
    arg_or_env,
    driver,
    refuse_errors,
)
from proconsul.cluster.discovery.cloud.metadata import openstack_project
from proconsul.cluster.discovery.provider import DiscoveryError

_VERSION = re.compile(r"(/v[0-9.]+)?/*$")
"""The end of `auth_url`, which libcloud adds by itself."""


def _look_up(args: Args, _endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    cloud = _connect(args)
    response = cloud._paginated_request(  # noqa: SLF001
        "/servers/detail", "servers", cloud.connection, {"status": "ACTIVE"}
    )
    key = args.get("tag_key", "")
    value = args.get("tag_value", "")
    return [
        address["addr"]
        for server in response["servers"]
        if (server.get("metadata") or {}).get(key) == value
        for address in chain.from_iterable((server.get("addresses") or {}).values())
        if address.get("OS-EXT-IPS:type") == "fixed"
    ]


def _connect(args: Args) -> Any:
    url = arg_or_env(args, "auth_url", "OS_AUTH_URL")
    if not url:
        raise DiscoveryError("Auth url must be provided")
    request = {"auth": {"identity": _identity(args), "scope": {"project": _project(args)}}}
    cloud = driver(
        "openstack",
        None,
        "",
        api_version="2.2",
        ex_force_auth_url=_VERSION.sub("", url, count=1),
        ex_force_auth_version="3.x_password",
        ex_tenant_name="unused",
        ex_force_service_region=arg_or_env(args, "region", "OS_REGION_NAME") or "RegionOne",
        ex_force_base_url=args.get("endpoint") or None,
    )
    cloud.connection.service_name = None  # Not every cloud calls its compute service `nova`.
    keystone: Any = cloud.connection.get_auth_class()
    keystone._get_auth_data = lambda: request  # noqa: SLF001
    keystone.timeout = REQUEST_S_MAX
    keystone.connect()
    refuse_errors(keystone.connection)
    return cloud


def _identity(args: Args) -> dict[str, Any]:
    password = arg_or_env(args, "password", "OS_PASSWORD")
    if not password and (token := arg_or_env(args, "token", "OS_AUTH_TOKEN")):
        return {"methods": ["token"], "token": {"id": token}}
    name = arg_or_env(args, "user_name", "OS_USERNAME")
    user = {"name": name, "password": password, "domain": _domain(args, "OS_USER_DOMAIN_NAME")}
    return {"methods": ["password"], "password": {"user": user}}


def _project(args: Args) -> dict[str, Any]:
    """Prefers an argument to the environment, and an ID to a name."""
    for project_id, name in (
        (args.get("project_id"), args.get("project_name")),
        (os.environ.get("OS_PROJECT_ID"), os.environ.get("OS_PROJECT_NAME")),
    ):
        if project_id:
            return {"id": project_id}
        if name:
            return {"name": name, "domain": _domain(args, "OS_PROJECT_DOMAIN_NAME")}
    return {"id": openstack_project()}


def _domain(args: Args, own_variable: str) -> dict[str, str]:
    """`own_variable` names the domain of only the user, or of only the project."""
    if name := os.environ.get(own_variable):
        return {"name": name}
    if domain_id := arg_or_env(args, "domain_id", "OS_DOMAIN_ID"):
        return {"id": domain_id}
    name = arg_or_env(args, "domain_name", "OS_DOMAIN_NAME")
    return {"name": name} if name else {"id": "default"}


openstack = partial(CloudProvider, "os", _look_up, environment=("OS_PASSWORD", "OS_AUTH_TOKEN"))
