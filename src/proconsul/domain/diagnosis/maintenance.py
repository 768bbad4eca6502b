"""Tells maintenance from a failure. Both appear as critical checks."""

from collections.abc import Collection

from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.causes import maintenance
from proconsul.domain.diagnosis.findings import Cause, Finding

STATES: dict[Cause, str] = {
    maintenance.NODE_MAINTENANCE: "in maintenance with its node",
    maintenance.SERVICE_MAINTENANCE: "in maintenance",
    maintenance.DRAINED: "drained for maintenance",
    maintenance.STOPPING: "drained for a stop",
}
"""Each completes the sentence "The instance is ..."."""


def maintenance_cause(check_ids: Collection[str], *, has_proxy: bool) -> Cause | None:
    """Returns why an instance is out of use, given the checks of itself, its proxy and its node."""
    if any(name.startswith(catalog.SERVICE_MAINTENANCE_PREFIX) for name in check_ids):
        return maintenance.DRAINED if has_proxy else maintenance.SERVICE_MAINTENANCE
    if catalog.NODE_MAINTENANCE in check_ids:
        return maintenance.NODE_MAINTENANCE
    if any(name.startswith(catalog.STOPPING_PREFIX) for name in check_ids):
        return maintenance.STOPPING
    return None


def maintenance_of(instance: catalog.CheckServiceNode, datacenter: str) -> Finding | None:
    """Returns the finding for an instance of the catalog that is out of use on purpose, or None."""
    service = instance.service
    check_ids = [check.check_id for check in instance.checks or ()]
    if not (cause := maintenance_cause(check_ids, has_proxy=bool(service.kind))):
        return None
    return maintenance_finding(
        cause,
        service.proxy.destination_service_id or service.id,
        datacenter=datacenter,
        node=instance.node.node,
        service=service.proxy.destination_service_name or service.service,
    )


def maintenance_finding(
    cause: Cause, instance: str, *, datacenter: str, node: str, service: str
) -> Finding:
    """Returns the finding for the instance with this ID, given the result of `maintenance_cause`."""
    reason = f"the instance {instance} on {node} is {STATES[cause]}"
    values = {"instance": instance}
    return cause.found(reason, datacenter=datacenter, node=node, service=service, values=values)
