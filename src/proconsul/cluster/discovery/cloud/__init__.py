"""The providers for clouds. They take go-discover's arguments. All but `aws` need the extra `cloud`."""

from proconsul.cluster.discovery.cloud.aws import aws
from proconsul.cluster.discovery.cloud.azure import azure
from proconsul.cluster.discovery.cloud.gce import gce
from proconsul.cluster.discovery.cloud.machines import aliyun, packet
from proconsul.cluster.discovery.cloud.openstack import openstack
from proconsul.cluster.discovery.cloud.virtual import digitalocean, linode, scaleway

CLOUD_PROVIDERS = (aliyun, aws, azure, digitalocean, gce, linode, openstack, packet, scaleway)

__all__ = ["CLOUD_PROVIDERS"]
