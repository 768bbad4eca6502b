"""Defines groups of datacenters in a simulated federation, and reads them as clients do."""

import http.client
from collections.abc import Iterable
from typing import Any

from tests.support.simulation.commands import run_blocking
from tests.support.simulation.machine import Machine, Response
from tests.support.simulation.replicas import server_of

GROUP = "eu"
SILENT = "_datacenter_silent"
READ_ALL = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'


def group_entry(**fields: Any) -> dict[str, Any]:
    """Returns an entry for all full members, unless `fields` say otherwise."""
    return {"Kind": "datacenter-group", "Name": GROUP, "Datacenters": ["*"], **fields}


def instance(service: str = "web", node: str = "n1", status: str = "passing", **fields: Any) -> Any:
    """Returns a registration. Its node has the same name, ID and private address in every datacenter."""
    return {
        "Node": node,
        "ID": f"00000000-0000-0000-0000-{int(node[1:]):012}",
        "Address": f"192.168.0.{node[1:]}",
        "Service": {"Service": service, "Port": 80, **fields},
        "Check": {"CheckID": service, "Name": service, "ServiceID": service, "Status": status},
    }


def register(machine: Machine, *arguments: Any, **fields: Any) -> None:
    machine.put("/v1/catalog/register", instance(*arguments, **fields))


def missing(response: Response) -> list[str]:
    """Returns the members for which a response has nothing current."""
    names = response.headers.get("X-Proconsul-Missing-Datacenters")
    return names.split(",") if names else []


def index_of(response: Response) -> int:
    return int(response.headers["X-Consul-Index"])


def places(rows: Iterable[Any]) -> list[str]:
    """Returns `datacenter/node` for each instance, with "!" if it is only the last known one."""
    return [
        f"{row['Node']['Datacenter']}/{row['Node']['Node']}"
        + "!" * any(check["CheckID"] == SILENT for check in row["Checks"])
        for row in rows
    ]


def follower_count(machine: Machine) -> int:
    return server_of(machine).federation_parts.groups.reads.views.follower_count


class Watcher:
    """Repeats a blocking query as Prometheus does, and keeps each response with the time of its arrival."""

    def __init__(self, machine: Machine, path: str, token: str | None = None) -> None:
        self._machine = machine
        self._path = path
        self._token = machine.token if token is None else token
        self.responses: list[tuple[float, Response]] = []
        self.task = machine.spawn(run_blocking(self._watch))

    @property
    def last(self) -> Response:
        assert self.responses, "nothing has arrived yet"
        return self.responses[-1][1]

    def _watch(self) -> None:
        """Ends at the first error."""
        while not self.responses or self.last:
            index = index_of(self.last) if self.responses else 0
            connection = http.client.HTTPConnection("127.0.0.1", 8500)
            headers = {"X-Consul-Token": self._token}
            connection.request("GET", f"{self._path}&index={index}", headers=headers)
            with connection.getresponse() as raw:
                response = Response(raw.status, raw.read(), raw.headers)
            self.responses.append((self._machine.federation.now, response))
