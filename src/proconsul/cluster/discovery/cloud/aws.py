"""`provider=aws`: running EC2 instances with a tag."""

from __future__ import annotations

import os
from functools import partial
from typing import Any

from proconsul.cluster.discovery.cloud.base import (
    PAGES_MAX,
    ApiEndpoint,
    Args,
    CloudProvider,
    Secrets,
    driver,
)
from proconsul.cluster.discovery.cloud.metadata import Ec2Metadata
from proconsul.cluster.discovery.provider import DiscoveryError

PAGE_INSTANCES = 1000


def _look_up(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> list[str]:
    if args.get("service", "ec2") == "ecs":
        raise DiscoveryError("service ecs is not supported, use ec2")
    key, secret, token = _credentials(args)
    secrets += [key, secret, token or ""]
    region = args.get("region") or Ec2Metadata().region()
    ec2 = driver("ec2", endpoint, key, secret, region=region, token=token, signature_version="4")
    params = {
        "Action": "DescribeInstances",
        "Filter.1.Name": f"tag:{args.get('tag_key', '')}",
        "Filter.1.Value.1": args.get("tag_value", ""),
        "Filter.2.Name": "instance-state-name",
        "Filter.2.Value.1": "running",
        "MaxResults": str(PAGE_INSTANCES),
    }
    out: list[str] = []
    for _ in range(PAGES_MAX):
        page = ec2.connection.request(ec2.path, params=dict(params)).object
        space = page.tag.partition("}")[0] + "}" if page.tag.startswith("{") else ""
        if page.tag != f"{space}DescribeInstancesResponse":
            raise DiscoveryError(f"the API sent an unexpected response: {page.tag}")
        for instance in page.iterfind(
            f"{space}reservationSet/{space}item/{space}instancesSet/{space}item"
        ):
            out += _addresses(instance, space, args.get("addr_type", ""))
        following = page.findtext(f"{space}nextToken")
        if not following:
            break
        params["NextToken"] = following
    return out


def _addresses(instance: Any, space: str, kind: str) -> list[str]:
    if kind == "public_v6":
        path = "networkInterfaceSet/item/ipv6AddressesSet/item/ipv6Address"
    else:
        path = "ipAddress" if kind == "public_v4" else "privateIpAddress"
    found = instance.iterfind("/".join(space + part for part in path.split("/")))
    return [element.text for element in found if element.text]


def _credentials(args: Args) -> tuple[str, str, str | None]:
    key = args.get("access_key_id", "")
    secret = args.get("secret_access_key", "")
    if key and secret:
        return key, secret, args.get("session_token") or None
    key = os.environ.get("AWS_ACCESS_KEY_ID", "")
    secret = os.environ.get("AWS_SECRET_ACCESS_KEY", "")
    if key and secret:
        return key, secret, os.environ.get("AWS_SESSION_TOKEN") or None
    return Ec2Metadata().credentials()


aws = partial(
    CloudProvider,
    "aws",
    _look_up,
    environment=("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
)
