"""`Machines.Devices`: the blocking query by which a machine learns which devices it has to serve."""

from proconsul.domain.enrolment.devices import AssignmentQuery, DeviceAssignment
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.served_devices import networks_of, served_by
from proconsul.domain.mesh.config_entries.devices import DEVICES
from proconsul.rpc.table import Call
from proconsul.server.acl.device_tokens import machine_with_agent_token
from proconsul.server.context import ServerContext
from proconsul.server.reads import read
from proconsul.state.watch import QueryResult


async def follow(context: ServerContext, request: AssignmentQuery, _call: Call) -> DeviceAssignment:
    """Returns at a change for this machine. Raises `PermissionDeniedError` for any other token."""

    def query() -> QueryResult[DeviceAssignment]:
        entry_index, _, entry_watch = context.store.config_entries.get(DEVICES, context.datacenter)
        record_index, _, record_watch = context.store.metadata.version()
        assignment = _assignment(context, request.token)
        index = max(entry_index, record_index)
        return QueryResult(index, assignment, entry_watch.merged(record_watch))

    return await read(context, request, query, lambda found: found, until_changed=True)


def _assignment(context: ServerContext, secret: str) -> DeviceAssignment:
    machine = machine_with_agent_token(context, secret)
    if machine is None:
        raise PermissionDeniedError(
            f"this is not the agent token of a machine of {context.datacenter}"
        )
    record = context.membership.current
    declared = context.store.config_entries.devices(context.datacenter).devices or ()
    return DeviceAssignment(
        networks=networks_of(record, machine),
        devices=tuple(served_by(record, machine, declared)),
    )
