"""`provider=aliyun` and `provider=packet`: Alibaba Cloud's instances, Equinix Metal's devices."""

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
)
from proconsul.cluster.discovery.provider import DiscoveryError

PAGE_MACHINES = 100


_ALIYUN_ADDRESSES = ("InnerIpAddress/IpAddress", "VpcAttributes/PrivateIpAddress/IpAddress")


def _aliyun(args: Args, endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    region = args.get("region", "")
    if not region:
        raise DiscoveryError("region is required")
    cloud = driver(
        "aliyun_ecs",
        endpoint,
        args.get("access_key_id", ""),
        args.get("access_key_secret", ""),
        region=region,
    )
    params = {
        "Action": "DescribeInstances",
        "RegionId": region,
        "Status": "Running",
        "Tag.1.Key": args.get("tag_key", ""),
        "Tag.1.Value": args.get("tag_value", ""),
        "PageSize": str(PAGE_MACHINES),
    }
    out: list[str] = []
    for page in range(1, PAGES_MAX + 1):
        page_params = {**params, "PageNumber": str(page)}
        response = cloud.connection.request(cloud.path, params=page_params).object
        if response.tag != "DescribeInstancesResponse":
            raise DiscoveryError(f"the API sent an unexpected response: {response.tag}")
        for instance in response.iterfind("Instances/Instance"):
            found = [e.text for path in _ALIYUN_ADDRESSES for e in instance.iterfind(path)]
            out += [address for address in found if address][:1]
        if page * PAGE_MACHINES >= int(response.findtext("TotalCount") or 0):
            break
    return out


def _packet(args: Args, endpoint: ApiEndpoint | None, _secrets: Secrets) -> list[str]:
    project = arg_or_env(args, "project", "PACKET_PROJECT")
    if not project:
        raise DiscoveryError("'project' parameter must be provided")
    api = endpoint or ApiEndpoint.of(arg_or_env(args, "url", "PACKET_URL"))
    cloud = driver("equinixmetal", api, arg_or_env(args, "auth_token", "PACKET_AUTH_TOKEN"))
    path = f"/metal/v1/projects/{project}/devices"
    out: list[str] = []
    for page in range(1, PAGES_MAX + 1):
        params = {"page": page, "per_page": PAGE_MACHINES}
        response = cloud.connection.request(path, params=params).object
        for device in response["devices"]:
            if _wanted(device, args):
                out += _packet_addresses(device, args.get("address_type", ""))
        if page >= int((response.get("meta") or {}).get("last_page") or 1):
            break
    return out


def _wanted(device: dict[str, Any], args: Args) -> bool:
    facilities = set(filter(None, args.get("facility", "").split(",")))
    tags = set(filter(None, args.get("tag", "").split(",")))
    in_facility = not facilities or (device.get("facility") or {}).get("code") in facilities
    has_tag = not tags or not tags.isdisjoint(device.get("tags") or ())
    return in_facility and has_tag and device.get("state") != "inactive"


def _packet_addresses(device: dict[str, Any], kind: str) -> list[str]:
    is_public = kind.startswith("public")
    family = 6 if kind == "public_v6" else 4
    return [
        found["address"]
        for found in device.get("ip_addresses") or ()
        if found.get("public") is is_public and found.get("address_family") == family
    ]


aliyun = partial(CloudProvider, "aliyun", _aliyun)
packet = partial(CloudProvider, "packet", _packet, environment=("PACKET_AUTH_TOKEN",))
