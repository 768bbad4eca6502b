"""What an agent reports about itself at `/v1/agent/self` (`AgentSelf` in agent/agent_endpoint.go)."""

import os
import platform
from collections.abc import Mapping
from typing import Any

from proconsul import BUILD_DATE, CONSUL_VERSION, VERSION
from proconsul.agent.coordinates import coordinate_view
from proconsul.config.runtime import RuntimeConfig
from proconsul.gossip.pool import GossipPool
from proconsul.runtime import portable
from proconsul.runtime.scope import task_count


def self_view(
    settings: RuntimeConfig,
    debug: Mapping[str, Any],
    lan: GossipPool,
    stats: Mapping[str, Mapping[str, str]],
) -> dict[str, Any]:
    """`Config`, `DebugConfig`, `Coord`, `Member`, `Stats`, `Meta`, and `xDS` if it is served."""
    identity = settings.identity
    info: dict[str, Any] = {
        "Config": {
            "Datacenter": identity.datacenter,
            "PrimaryDatacenter": identity.primary_datacenter,
            "NodeName": identity.node_name,
            "NodeID": identity.node_id,
            "Revision": "",
            "BuildDate": BUILD_DATE,
            "Server": settings.server,
            "Version": CONSUL_VERSION,
            "ProconsulVersion": VERSION,
        },
        "DebugConfig": debug,
        "Coord": coordinate_view(lan),
        "Member": lan.local(),
        "Stats": stats,
        "Meta": settings.catalog_meta,
    }
    tls = settings.ports.grpc_tls
    if settings.ports.grpc > 0 or tls > 0:
        plain = settings.ports.grpc
        info["xDS"] = {
            "SupportedProxies": {"envoy": ["1.40.2"]},
            "Port": tls if tls > 0 else plain,
            "Ports": {"Plaintext": plain, "TLS": tls},
        }
    return info


def program_stats() -> dict[str, dict[str, str]]:
    """The version and the runtime of this program, under the names that Consul has for Go's."""
    machine = platform.machine()
    runtime = {
        "arch": {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine),
        "cpu_count": str(os.cpu_count() or 1),
        "goroutines": str(task_count()),
        "max_procs": str(portable.usable_cpus()),
        "os": platform.system().lower(),
        "version": f"python{platform.python_version()}",
    }
    build = {"prerelease": "", "revision": "", "version": CONSUL_VERSION}
    return {"build": build, "runtime": runtime}
