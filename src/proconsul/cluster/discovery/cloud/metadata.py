"""Reads what a cloud tells a machine about itself, over link-local HTTP."""

import json
import os
from collections.abc import Mapping
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.util.provider_errors import explanation_in

TIMEOUT_S = 2.0
BYTES_MAX = 1024 * 1024

_EC2 = "http://169.254.169.254"
_GCE = "metadata.google.internal"
_AZURE = "http://169.254.169.254"
_OPENSTACK = "http://169.254.169.254/openstack/latest/meta_data.json"


def get(url: str, headers: Mapping[str, str] | None = None, method: str = "GET") -> str:
    """Returns the body. Never uses a proxy, since the address is local. Raises OSError."""
    request = Request(url, headers=dict(headers or {}), method=method)
    try:
        with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
            body: bytes = response.read(BYTES_MAX)
    except HTTPError as error:
        with error:
            explanation = explanation_in(error.read(BYTES_MAX).decode("utf-8", "replace"))
        raise OSError(f"HTTP status {error.code}: {explanation}") from None
    return body.decode("utf-8", "replace")


def aws_region() -> str:
    """Returns the region of this ECS task or EC2 instance. Raises `DiscoveryError`.

    Pods often cannot reach the instance's metadata, but have AWS_REGION.
    """
    try:
        if container := os.environ.get("ECS_CONTAINER_METADATA_URI_V4"):
            return str(json.loads(get(f"{container}/task"))["TaskARN"].split(":")[3])
        return _ec2_region()
    except OSError as error:
        if region := os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION"):
            return region
        raise DiscoveryError(
            f"the machine's metadata names no region ({error}): set region"
        ) from error


def _ec2_region() -> str:
    """botocore would derive it from the zone's name, which is wrong in a Local Zone."""
    if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise OSError("AWS_EC2_METADATA_DISABLED is set")
    base = (os.environ.get("AWS_EC2_METADATA_SERVICE_ENDPOINT", "") or _EC2).rstrip("/") + "/latest"
    token = get(f"{base}/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"}, "PUT")
    document = get(
        f"{base}/dynamic/instance-identity/document", {"X-aws-ec2-metadata-token": token}
    )
    return str(json.loads(document)["region"])


def gce_project() -> str:
    """Returns the project of this machine. Raises `DiscoveryError` outside Google Cloud."""
    return _gce("project/project-id")


def gce_token() -> dict[str, Any]:
    """Returns a token of the machine's service account: `access_token` and `expires_in` (seconds)."""
    token: dict[str, Any] = json.loads(_gce("instance/service-accounts/default/token"))
    return token


def _gce(path: str) -> str:
    host = os.environ.get("GCE_METADATA_HOST", "") or _GCE
    try:
        return get(f"http://{host}/computeMetadata/v1/{path}", {"Metadata-Flavor": "Google"})
    except OSError as error:
        raise DiscoveryError(
            f"the metadata server of Google Cloud does not return {path} ({error}): set project_name and "
            "credentials_file"
        ) from error


def azure_token(resource: str, client_id: str) -> tuple[str, int]:
    """Returns a token of a managed identity for `resource`, and its expiry (Unix seconds).

    `client_id` may be empty unless the machine has several identities.
    """
    base = os.environ.get("AZURE_POD_IDENTITY_AUTHORITY_HOST", "") or _AZURE
    identity = {"client_id": client_id} if client_id else {}
    query = urlencode({"api-version": "2018-02-01", "resource": resource, **identity})
    try:
        text = get(
            f"{base.rstrip('/')}/metadata/identity/oauth2/token?{query}", {"Metadata": "true"}
        )
    except OSError as error:
        raise DiscoveryError(
            f"the machine's metadata server returns no token of a managed identity ({error}): name "
            "one in client_id, or set tenant_id, client_id and secret_access_key"
        ) from error
    found: dict[str, Any] = json.loads(text)
    return str(found["access_token"]), int(found["expires_on"])


def openstack_project() -> str:
    """Returns the ID of this machine's project."""
    return str(json.loads(get(_OPENSTACK))["project_id"])
