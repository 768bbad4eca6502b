"""Connects a machine's Envoys to their agent by Unix sockets, which other users cannot take.

Each function that changes the machine may raise `CommandError` and `OSError`.

Any local user can listen at a port while the agent is stopped. At the xDS port, that user would receive an
Envoy's token, and could run programs in it. Envoy's admin port has no authentication. File permissions
protect both connections. TLS would need a renewed CA file for each Envoy, and would leave the admin port
open.

`unix_sockets.directory` adds a socket for HTTP and one for gRPC. The bootstrap comes from HTTP, so both are
needed. Sockets in `addresses` would replace `client_addr`, and would close together with a gRPC port that is
taken. `status` fails while an Envoy does not use the sockets.

Only the agent can write to that directory, and only the group `proconsul-envoy` can enter it. It is in
`/var/lib`, so that it also exists after a boot without systemd. Each admin socket is in a directory of its
own Envoy's user.
"""

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from proconsul.client import ApiError
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.mesh.envoy_process import admin
from proconsul.mesh.envoy_process.bootstrap import AGENT_CLUSTER
from proconsul.settings.agent import AgentConfig
from proconsul.settings.network import ListenAddress
from proconsul.util import socket_paths
from proconsul.util.address import host_port, reachable_host

ADMIN_TIMEOUT_S = 3.0
_STATIC_CLUSTERS = "/config_dump?resource=static_clusters"
_SYSTEM = Path(socket_paths.SYSTEM_DIRECTORY)


def agent_directory(directory: Path | None) -> Path:
    """Returns the directory of the agent's sockets, for `-dir` or for the system."""
    return directory / "data" / "sockets" if directory else texts.AGENT_SOCKETS


def create_directories(*, has_gateway: bool) -> None:
    """Creates the system's directories, and the group of the users who may connect to the agent."""
    host.run("groupadd", "--system", "--force", texts.ENVOY_GROUP)
    _create_directory(_SYSTEM, "root", 0o755)
    _create_directory(texts.AGENT_SOCKETS, texts.USER, 0o750)
    if has_gateway:
        host.run("usermod", "--append", f"--groups={texts.ENVOY_GROUP}", texts.GATEWAY_USER)
        _create_directory(_SYSTEM / "gateway", texts.GATEWAY_USER, 0o700)


def _create_directory(path: Path, user: str, mode: int) -> None:
    path.mkdir(mode=0o700, exist_ok=True)
    shutil.chown(path, user, texts.ENVOY_GROUP)
    path.chmod(mode)


def http_url(config: AgentConfig) -> str:
    """Returns the URL of the agent's HTTP API. It has TCP only in files of an earlier version."""
    return _url(config, socket_paths.HTTP, config.addresses.http)


def grpc_url(config: AgentConfig) -> str:
    """Returns the URL of the agent's xDS. It has TCP only in files of an earlier version."""
    return _url(config, socket_paths.GRPC, config.addresses.grpc)


def _url(config: AgentConfig, name: str, addresses: Sequence[ListenAddress]) -> str:
    if directory := config.unix_sockets.directory:
        return f"unix://{directory}/{name}"
    # An Envoy's user may be unable to open the sockets in `addresses`.
    first = min(addresses, key=lambda address: isinstance(address, str))
    if isinstance(first, str):
        return f"unix://{first}"
    return f"http://{host_port((reachable_host(first[0]), first[1]))}"


def envoy_flags(config: AgentConfig, directory: Path | None, service: str) -> list[str]:
    """Returns the addresses for a `connect envoy` that runs without our units."""
    if directory:
        parent = agent_directory(directory)
    else:
        parent = _SYSTEM / "gateway" if service == GATEWAY_SERVICE else _SYSTEM
    return [
        "-http-addr", http_url(config),
        "-grpc-addr", grpc_url(config),
        "-admin-bind", f"unix://{parent / socket_paths.ADMIN.format(service=service)}",
    ]  # fmt: skip


def is_protected(unit: str) -> bool:
    """Returns True if the unit's running Envoy has Unix sockets for xDS and for its admin interface.

    Raises `ApiError` if it has the admin socket, but gives no valid response there.
    """
    address = f"unix://{texts.admin_socket(unit)}"
    try:
        dump = json.loads(admin.request(address, "GET", _STATIC_CLUSTERS, ADMIN_TIMEOUT_S))
        clusters = {row["cluster"]["name"]: row["cluster"] for row in dump["configs"]}
        endpoints = clusters[AGENT_CLUSTER]["load_assignment"]["endpoints"][0]["lb_endpoints"]
        return all("pipe" in row["endpoint"]["address"] for row in endpoints)
    except FileNotFoundError, ConnectionRefusedError:
        return False
    except OSError, ValueError, LookupError, TypeError, RecursionError:
        raise ApiError(f"{unit} does not report the address of its agent") from None
