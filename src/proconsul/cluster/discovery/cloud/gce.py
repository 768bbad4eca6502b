"""`provider=gce`: Google Cloud's instances that have a network tag or a label.

Uses libcloud's connection for authentication and errors. This module reads the documents itself, because
libcloud's nodes lack some of the fields.
"""

import json
import re
import tempfile
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

lazy from libcloud.compute.drivers.gce import GCEConnection, GCENodeDriver

from proconsul.cluster.discovery.cloud.base import (
    PAGES_MAX,
    ApiEndpoint,
    Args,
    CloudProvider,
    Secrets,
    arg_or_env,
    reach,
    refuse_errors,
)
from proconsul.cluster.discovery.cloud.metadata import gce_project, gce_token
from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.runtime import text_file

PAGE_INSTANCES = 500
_STOPPED = ("STOPPING", "STOPPED", "SUSPENDING", "SUSPENDED", "TERMINATED")
_SERVICE_ACCOUNT = ("client_email", "private_key")


def _look_up(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> list[str]:
    tag, key, value = (args.get(name, "") for name in ("tag_value", "label_key", "label_value"))
    if not tag and not key:
        raise DiscoveryError("tag_value or label_key must be provided")
    if bool(key) != bool(value):
        raise DiscoveryError("label_key and label_value must both be set or both be empty")
    try:
        zones = re.compile(args.get("zone_pattern", "") or ".*")
    except re.error as error:
        raise DiscoveryError(f"zone_pattern is not a regular expression: {error}") from None
    path = arg_or_env(args, "credentials_file", "GOOGLE_APPLICATION_CREDENTIALS")
    account = _service_account(path) if path else None
    project = args.get("project_name") or gce_project()
    connection = _connect(project, account, endpoint, secrets)
    return _addresses(_instances(connection, zones), tag, (key, value))


def _connect(
    project: str, account: dict[str, Any] | None, endpoint: ApiEndpoint | None, secrets: Secrets
) -> Any:
    with tempfile.TemporaryDirectory() as cache:  # libcloud keeps access tokens in a file
        file = Path(cache) / "token"
        if account is None:
            token = gce_token()
            secrets.append(str(token["access_token"]))
            until = datetime.now(UTC) + timedelta(seconds=int(token["expires_in"]))
            token["expire_time"] = until.strftime("%Y-%m-%dT%H:%M:%SZ")
            file.touch(0o600)
            file.write_text(json.dumps(token), encoding="utf-8")
        make: Any = GCEConnection
        connection = make(
            account["client_email"] if account else "",
            account,
            auth_type="SA" if account else "GCE",
            credential_file=str(file),
            project=project,
            **reach(endpoint),
        )
    secrets.append(connection.oauth2_credential.access_token)
    connection.driver = GCENodeDriver
    connection.connect()
    refuse_errors(connection.connection)
    return connection


def _service_account(path: str) -> dict[str, Any]:
    try:
        account = json.loads(text_file.read(path))
    except (OSError, ValueError) as error:
        raise DiscoveryError(f"credentials_file {path!r} cannot be read: {error}") from None
    fields = account if isinstance(account, dict) else {}
    if not all(isinstance(fields.get(name), str) for name in _SERVICE_ACCOUNT):
        raise DiscoveryError(
            f"credentials_file {path!r} is not the JSON key of a service account: "
            f"it needs {' and '.join(_SERVICE_ACCOUNT)}"
        )
    return fields


def _instances(connection: Any, zones: re.Pattern[str]) -> list[dict[str, Any]]:
    """Returns the instances in matching zones, sorted by zone, then in the API's order."""
    # Without partial results, a failure in any zone fails the list.
    params = {"maxResults": str(PAGE_INSTANCES), "returnPartialSuccess": "true"}
    found: dict[str, list[dict[str, Any]]] = {}
    for _ in range(PAGES_MAX):
        page = connection.request("/aggregated/instances", params=params).object
        for scope, listed in (page.get("items") or {}).items():
            zone = scope.rpartition("/")[2]
            if zones.fullmatch(zone):
                found.setdefault(zone, []).extend(listed.get("instances") or ())
        if not page.get("nextPageToken"):
            break
        params["pageToken"] = page["nextPageToken"]
    return [instance for zone in sorted(found) for instance in found[zone]]


def _addresses(instances: list[dict[str, Any]], tag: str, label: tuple[str, str]) -> list[str]:
    """Returns the first private address of each instance that is not stopped and matches all filters."""
    out = []
    for instance in instances:
        if instance.get("status") in _STOPPED:
            continue
        has_tag = not tag or tag in ((instance.get("tags") or {}).get("items") or ())
        has_label = not label[0] or (instance.get("labels") or {}).get(label[0]) == label[1]
        interfaces = instance.get("networkInterfaces") or ()
        if has_tag and has_label and interfaces and interfaces[0].get("networkIP"):
            out.append(interfaces[0]["networkIP"])
    return out


gce = partial(CloudProvider, "gce", _look_up)
