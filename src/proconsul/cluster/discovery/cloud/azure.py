"""`provider=azure`: Azure's network interfaces that have a tag, or belong to a scale set.

Uses libcloud's connection for authentication and errors. libcloud cannot list the interfaces of all
resource groups, so this module does.
"""

import os
import time
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

lazy from libcloud.common.azure_arm import AzureBaseDriver, AzureResourceManagementConnection
lazy from libcloud.http import LibcloudConnection

from proconsul.cluster.discovery.cloud.base import (
    PAGES_MAX,
    REQUEST_S_MAX,
    ApiEndpoint,
    Args,
    CloudProvider,
    Secrets,
    arg_or_env,
    reach,
    refuse_errors,
)
from proconsul.cluster.discovery.cloud.metadata import azure_token
from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.runtime import text_file

NETWORK_API = "2023-09-01"
SCALE_SET_API = "2018-10-01"
_SECRET_VARIABLES = ("ARM_CLIENT_SECRET", "AZURE_CLIENT_SECRET")


def _look_up(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> list[str]:
    tag = (args.get("tag_name", ""), args.get("tag_value", ""))
    group = args.get("resource_group", "")
    scale_set = args.get("vm_scale_set", "")
    subscription = arg_or_env(args, "subscription_id", "ARM_SUBSCRIPTION_ID")
    if not subscription:
        raise DiscoveryError("subscription_id not provided as argument or environment variable")
    by_tag = all(tag) and not group and not scale_set
    by_set = group and scale_set and not any(tag)
    if not by_tag and not by_set:
        raise DiscoveryError(
            "unclear configuration. use (tag name and value) or (resouce_group and vm_scale_set)"
        )
    root = f"/subscriptions/{subscription}"
    if by_tag:
        action = f"{root}/providers/Microsoft.Network/networkInterfaces"
        version = NETWORK_API
    else:
        sets = f"{root}/resourceGroups/{group}/providers/microsoft.Compute/virtualMachineScaleSets"
        action = f"{sets}/{scale_set}/networkInterfaces"
        version = SCALE_SET_API
    connection = _connect(args, endpoint, secrets)
    secrets.append(str(connection.access_token))
    params = {"api-version": version}
    out: list[str] = []
    for _ in range(PAGES_MAX):
        page = connection.request(action, params=params).object
        out += _addresses(page.get("value") or (), tag if by_tag else None)
        if not page.get("nextLink"):
            break
        # Only the link's arguments are used, so that it cannot send the token to another host
        params = {**params, **dict(parse_qsl(urlsplit(page["nextLink"]).query))}
    if not out and by_set:
        raise DiscoveryError("no interfaces")
    return out


def _connect(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> Any:
    """Returns a connected libcloud connection. Raises libcloud's errors if the credentials are refused."""
    base: Any = AzureResourceManagementConnection
    plain: Any = LibcloudConnection

    class Connection(base):  # type: ignore[misc]
        def get_token_from_credentials(self) -> None:
            if secret:
                super().get_token_from_credentials()
            elif assertion:
                self.access_token, self.expires_on = _workload_token(self, assertion)
            else:
                self.access_token, self.expires_on = azure_token(self.login_resource, client)

        @staticmethod
        def conn_class(host: str, port: int, **options: Any) -> Any:
            """Replaces the host from which libcloud requests tokens, for which it has no setting."""
            if endpoint is not None:
                host = endpoint.host
                port = endpoint.port
                options["secure"] = endpoint.is_secure
            made = plain(host, port, **{"timeout": REQUEST_S_MAX, **options})
            made.driver = AzureBaseDriver  # libcloud needs it to report a token that it cannot read
            refuse_errors(made)
            return made

    tenant = arg_or_env(args, "tenant_id", "ARM_TENANT_ID", "AZURE_TENANT_ID")
    client = arg_or_env(args, "client_id", "ARM_CLIENT_ID", "AZURE_CLIENT_ID")
    secret = arg_or_env(args, "secret_access_key", *_SECRET_VARIABLES)
    token_file = "" if secret else os.environ.get("AZURE_FEDERATED_TOKEN_FILE", "")
    assertion = text_file.read(token_file).strip() if token_file else ""
    secrets.append(assertion)
    if (secret or assertion) and not (tenant and client):
        raise DiscoveryError("a client secret or a federated token needs tenant_id and client_id")
    connection: Any = Connection(client, secret, tenant_id=tenant, **reach(endpoint))
    if endpoint is not None:
        connection.host = endpoint.host
    connection.driver = AzureBaseDriver
    connection.connect()
    return connection


def _workload_token(connection: Any, assertion: str) -> tuple[str, int]:
    """Exchanges the token of a pod's service account. Returns Azure's, and its expiry (Unix seconds)."""
    form = {
        "grant_type": "client_credentials",
        "client_id": connection.user_id,
        "client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        "client_assertion": assertion,
        "scope": f"{connection.login_resource}/.default",
    }
    login = connection.conn_class(connection.login_host, 443)
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    login.request("POST", f"/{connection.tenant_id}/oauth2/v2.0/token", urlencode(form), headers)
    found = login.getresponse().json()
    return found["access_token"], int(time.time()) + int(found["expires_in"])


def _addresses(interfaces: Any, tag: tuple[str, str] | None) -> list[str]:
    """Returns the private addresses of the network interfaces, of those with `tag` if it is given."""
    out = []
    for interface in interfaces:
        if tag is not None and (interface.get("tags") or {}).get(tag[0]) != tag[1]:
            continue
        for configuration in (interface.get("properties") or {}).get("ipConfigurations") or ():
            address = (configuration.get("properties") or {}).get("privateIPAddress")
            if address:
                out.append(address)
    return out


azure = partial(CloudProvider, "azure", _look_up, environment=_SECRET_VARIABLES)
