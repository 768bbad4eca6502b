"""Clouds whose API returns machines, tags and addresses in one list: DigitalOcean, Linode and Scaleway."""

from functools import partial
from typing import Any

from proconsul.cluster.discovery.cloud.base import (
    PAGES_MAX,
    ApiEndpoint,
    Args,
    CloudProvider,
    Secrets,
    arg_or_env,
    driver,
    refuse_errors,
)

_SCALEWAY_HOST = "api.scaleway.com"
_SCALEWAY_ZONES = {"": "fr-par-1", "par1": "fr-par-1", "ams1": "nl-ams-1"}
"""Zone names of the old API, which go-discover's documentation still uses."""
_SCALEWAY_PAGE = 100
_SCALEWAY_STOPPED = ("stopped", "stopped in place", "stopping", "locked")


def _digitalocean(args: Args, endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    cloud = driver("digitalocean", endpoint, args.get("api_token", ""), api_version="v2")
    region = args.get("region", "")
    tag = args.get("tag_name", "")
    out = []
    # libcloud's `list_nodes` omits the region's slug, which the filter needs
    for droplet in cloud._paginated_request("/v2/droplets", "droplets"):  # noqa: SLF001
        if tag not in droplet.get("tags", ()):
            continue
        if region and (droplet.get("region") or {}).get("slug") != region:
            continue
        networks = (droplet.get("networks") or {}).get("v4") or ()
        private = [net["ip_address"] for net in networks if net["type"] == "private"]
        out += private[:1]
    return out


def _linode(args: Args, endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    token = arg_or_env(args, "api_token", "LINODE_TOKEN")
    cloud = driver("linode", endpoint, token, api_version="4.0")
    kind = args.get("address_type", "") or "private_v4"
    region = args.get("region", "")
    tag = args.get("tag_name", "")
    out: list[str] = []
    for node in cloud.list_nodes():
        if (region and node.extra["location"] != region) or (tag and tag not in node.extra["tags"]):
            continue
        if kind in ("vpc_v4", "private_v6"):
            out += _linode_unlisted(cloud, node.id, kind)[:1]
        elif kind == "public_v6":
            out += [str(node.extra["ipv6"]).partition("/")[0]] if node.extra["ipv6"] else []
        else:
            out += (node.public_ips if kind == "public_v4" else node.private_ips)[:1]
    return out


def _linode_unlisted(cloud: Any, node_id: str, kind: str) -> list[str]:
    """Returns the addresses of the kinds that the list of instances lacks."""
    found = cloud.connection.request(f"/v4/linode/instances/{node_id}/ips").object
    if kind == "vpc_v4":
        rows = found["ipv4"].get("vpc") or ()
    else:
        rows = [(found.get("ipv6") or {}).get("link_local") or {}]
    return [row["address"] for row in rows if row.get("address")]


def _scaleway(args: Args, endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    cloud = driver("scaleway", endpoint, args.get("organization", ""), args.get("token", ""))
    if endpoint is None:  # libcloud uses the hosts of the old API
        cloud.connection.host = _SCALEWAY_HOST
        cloud.connection.connect()
        refuse_errors(cloud.connection.connection)
    region = args.get("region", "")
    path = f"/instance/v1/zones/{_SCALEWAY_ZONES.get(region, region)}/servers"
    tag = args.get("tag_name", "")
    kind = args.get("addr_type", "") or "private_v4"
    out: list[str] = []
    for page in range(1, PAGES_MAX + 1):
        params = {"per_page": _SCALEWAY_PAGE, "page": page}
        servers = cloud.connection.request(path, params=params).object["servers"]
        for server in servers:
            if tag in server.get("tags", ()) and server.get("state") not in _SCALEWAY_STOPPED:
                out += _scaleway_addresses(server, kind)[:1]
        if len(servers) < _SCALEWAY_PAGE:
            break
    return out


def _scaleway_addresses(server: dict[str, Any], kind: str) -> list[str]:
    if kind == "private_v4":
        return [server["private_ip"]] if server.get("private_ip") else []
    public = server.get("public_ips") or [server.get("public_ip") or {}]
    wanted = "inet6" if kind == "public_v6" else "inet"
    return [
        ip["address"] for ip in public if ip.get("family", "inet") == wanted and "address" in ip
    ]


digitalocean = partial(CloudProvider, "digitalocean", _digitalocean)
linode = partial(CloudProvider, "linode", _linode, environment=("LINODE_TOKEN",))
scaleway = partial(CloudProvider, "scaleway", _scaleway)
