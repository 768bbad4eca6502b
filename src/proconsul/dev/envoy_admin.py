"""Reads what an Envoy of a world knows and has counted. All methods raise OSError if it does not answer."""

from collections import Counter
from typing import Any

from proconsul.dev.api import Api
from proconsul.dev.waiting import Missing


class EnvoyAdmin:
    """The admin interface of one Envoy."""

    def __init__(self, api: Api) -> None:
        self.api = api

    def health(self, prefix: str) -> dict[str, int]:
        """Counts a cluster's endpoints by the health that the agent reported, as in `{"HEALTHY": 2}`.

        Raises Missing unless the name of exactly one cluster begins with `prefix`.
        """
        clusters = self.api.get("/clusters", format="json").get("cluster_statuses", ())
        hosts = _only(clusters, prefix).get("host_statuses", ())
        return dict(Counter(host["health_status"].get("eds_health_status") for host in hosts))

    def cluster(self, prefix: str) -> Any:
        """Returns the settings of the only cluster whose name begins with `prefix`. Raises Missing."""
        return _only([row["cluster"] for row in self._dump("dynamic_active_clusters")], prefix)

    def listener(self, prefix: str) -> Any:
        """Returns the settings of the only listener whose name begins with `prefix`. Raises Missing."""
        active = [row for row in self._dump("dynamic_listeners") if "active_state" in row]
        return _only(active, prefix)["active_state"]["listener"]

    def stats(self, pattern: str) -> dict[str, int]:
        """Returns the counters and gauges whose names contain a match of the regular expression."""
        rows = self.api.get("/stats", format="json", filter=pattern)["stats"]
        return {row["name"]: row["value"] for row in rows if "name" in row}

    def _dump(self, resource: str) -> Any:
        return self.api.get("/config_dump", resource=resource).get("configs", ())


def _only(named: list[Any], prefix: str) -> Any:
    found = [entry for entry in named if entry["name"].startswith(prefix)]
    if len(found) != 1:
        raise Missing(f"{len(found)} of {[entry['name'] for entry in named]} begin with {prefix}")
    return found[0]
