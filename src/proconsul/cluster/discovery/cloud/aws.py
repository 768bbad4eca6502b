"""`provider=aws`: running EC2 instances with a tag. botocore knows the regions, and finds credentials."""

from contextlib import closing
from functools import partial
from itertools import islice
from typing import Any

lazy from botocore.config import Config
lazy from botocore.exceptions import BotoCoreError, ClientError

from proconsul.cluster.discovery.cloud import base
from proconsul.cluster.discovery.cloud.base import ApiEndpoint, Args, CloudProvider, Secrets
from proconsul.cluster.discovery.cloud.metadata import aws_region
from proconsul.cluster.discovery.provider import DiscoveryError
lazy from proconsul.net.aws import open_session, trusted_authorities

PAGE_INSTANCES = 1000


def _look_up(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> list[str]:
    if args.get("service", "ec2") == "ecs":
        raise DiscoveryError("service ecs is not supported, use ec2")
    filters = [
        {"Name": f"tag:{args.get('tag_key', '')}", "Values": [args.get("tag_value", "")]},
        {"Name": "instance-state-name", "Values": ["running"]},
    ]
    try:
        with closing(_client(args, endpoint, secrets)) as ec2:
            pages = ec2.get_paginator("describe_instances").paginate(
                Filters=filters, PaginationConfig={"PageSize": PAGE_INSTANCES}
            )
            return [
                address
                for page in islice(pages, base.PAGES_MAX)
                for reservation in page["Reservations"]
                for instance in reservation["Instances"]
                for address in _addresses(instance, args.get("addr_type", ""))
            ]
    except (BotoCoreError, ClientError) as error:
        raise DiscoveryError(str(error)) from None


def _client(args: Args, endpoint: ApiEndpoint | None, secrets: Secrets) -> Any:
    region = args.get("region") or aws_region()
    session = open_session(
        key_id=args.get("access_key_id", ""),
        secret_key=args.get("secret_access_key", ""),
        token=args.get("session_token", ""),
        secrets=secrets,
    )
    client = session.create_client(
        "ec2",
        region_name=region,
        endpoint_url=endpoint.url if endpoint else None,
        verify=trusted_authorities(session),
        config=Config(
            connect_timeout=base.REQUEST_S_MAX,
            read_timeout=base.REQUEST_S_MAX,
            retries={"total_max_attempts": 1},  # The agent repeats the whole lookup.
        ),
    )
    client.meta.events.register("before-parse", _refuse_errors)
    return client


def _refuse_errors(response_dict: dict[str, Any], **_: Any) -> None:
    """botocore loses the status of an error that is not in EC2's format, such as a proxy's."""
    body = response_dict["body"].decode(errors="replace")
    base.check_status(response_dict["status_code"], response_dict["headers"], body)


def _addresses(instance: dict[str, Any], kind: str) -> list[str]:
    if kind == "public_v6":
        interfaces = instance.get("NetworkInterfaces", ())
        return [row["Ipv6Address"] for card in interfaces for row in card.get("Ipv6Addresses", ())]
    address = instance.get("PublicIpAddress" if kind == "public_v4" else "PrivateIpAddress")
    return [address] if address else []


aws = partial(CloudProvider, "aws", _look_up, needs_libcloud=False)
