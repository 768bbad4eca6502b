"""A small client of Kubernetes' API server, which is much cheaper to poll than kubectl."""

import http.client
import json
import ssl
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from proconsul.dev import netns
from proconsul.dev.api import HttpStatusError

type Object = dict[str, Any]

PORT = 6443
ADMIN_TOKEN = "administrator"
SERVICE_RANGE = "10.96.0.0/16"
API_SERVICE_IP = "10.96.0.1"
POD_RANGE = "10.244.0.0/24"
BRIDGE_IP = "10.244.0.1"
"""All clusters use the same ranges, so no route between their pods is possible."""


def path_of(plural: str, item: Object) -> str:
    """Returns the URL path of an object of the core group."""
    return f"/api/v1/namespaces/{item['metadata']['namespace']}/{plural}/{item['metadata']['name']}"


def has_condition(item: Object, name: str) -> bool:
    conditions = item.get("status", {}).get("conditions", [])
    return any((entry["type"], entry["status"]) == (name, "True") for entry in conditions)


class KubeApi:
    """The API server in a network namespace. All failures are OSErrors."""

    def __init__(self, network: str, ca_file: str) -> None:
        self._network = network
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(ca_file)

    def request(self, method: str, path: str, body: Object | None = None) -> Any:
        with self._response(method, path, body, 120) as response:
            return json.load(response)

    def get(self, path: str) -> Any:
        return self.request("GET", path)

    def watch(self, plural: str) -> Iterator[tuple[str, Object]]:
        """Yields the event type and the object: first for all that exist, then for each change."""
        # Without a version, the server waits for progress reports, which an older etcd does not send.
        path = f"/api/v1/{plural}?watch=1&resourceVersion=0&timeoutSeconds=86400"
        while True:
            with suppress(OSError), self._response("GET", path, None, 86400) as response:
                for event in map(json.loads, response):
                    if event["type"] == "ERROR":
                        print(f"the watch of {plural} starts again: {event}", flush=True)
                    else:
                        yield event["type"], event["object"]
            time.sleep(1)

    @contextmanager
    def _response(
        self, method: str, path: str, body: Object | None, timeout_s: float
    ) -> Iterator[http.client.HTTPResponse]:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {ADMIN_TOKEN}", "Content-Type": f"application/{kind}"}
        with closing(http.client.HTTPConnection("localhost")) as connection:
            plain = netns.connect(self._network, ("127.0.0.1", PORT), timeout_s)
            connection.sock = self._tls.wrap_socket(plain, server_hostname="localhost")
            connection.request(method, path, body and json.dumps(body), headers)
            with connection.getresponse() as response:
                if response.status >= 300:
                    raise HttpStatusError(
                        response.status, f"{method} {path}: {response.read().decode()}"
                    )
                yield response
