"""Finds the token and the admin interface of an instance on a machine that `setup` has set up."""

import os
import time
from collections.abc import Mapping
from pathlib import Path

from proconsul.agent.services.persisted import stored_token
from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client
from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.drain import hooks, maintenance, shared_hooks, waiting
from proconsul.host.drain.envoy import AbsentProxyError, Envoy, EnvoyError
from proconsul.host.drain.instance import ProxiedInstance, UnknownInstanceError
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import declared, definition, shared_envoy, sidecar
from proconsul.host.unit_roles import PROXY_ROLES
from proconsul.util.command_errors import CommandError


class OpenCallsError(CommandError):
    """Stopping the sidecar would cut calls."""


def locate(machine: Installed, name: str, given_token: str = "") -> tuple[ProxiedInstance, str]:
    """Returns the instance, and its admin address or "". Raises `CommandError`, `OSError`.

    By default it acts with its own token, because the agent stores the token of a maintenance.
    """
    reader = machine.client(given_token) if given_token else machine.agent(AgentTokenKind.DNS)
    return _with_token(machine, ProxiedInstance.find(reader, name), given_token)


def _with_token(
    machine: Installed, instance: ProxiedInstance, given_token: str = ""
) -> tuple[ProxiedInstance, str]:
    files = {
        path.name.partition("-")[2]: path
        for path in machine.folder.glob(f"{texts.SERVICE_TOKEN_PREFIX}*")
    }
    for proxy in PROXY_ROLES:
        files.setdefault(proxy.service, machine.folder / proxy.token_file)
    # Other users can choose IDs, so an ID only selects among root's files.
    if instance.id in declared.read_state(machine).served:
        token = machine.token(AgentTokenKind.AGENT)
        address = admin_address(machine, SHARED_ID)
    elif instance.id in files and (token := host.read(files[instance.id]).strip()):
        address = admin_address(machine, instance.id)
    else:
        token = _registration_token(machine, instance.id)
        address = ""
    return instance._replace(client=machine.client(given_token or token)), address


def shared_instances(machine: Installed, tokens: Mapping[str, str]) -> list[ProxiedInstance]:
    """Returns the registered ones of the members whose tokens are given by ID. Raises `ApiError`."""
    services = machine.agent(AgentTokenKind.DNS).agent.services()
    node = machine.config.node_name
    return [
        ProxiedInstance(machine.client(token), proxy, (service_id, proxy.id), node)
        for service_id, token in tokens.items()
        if (proxy := services.get(service_id + SIDECAR_SUFFIX))
    ]


def _all_members(machine: Installed) -> list[ProxiedInstance]:
    tokens = {row.id: row.token for row in shared_envoy.members(machine)}
    if served := declared.read_state(machine).served:
        tokens |= dict.fromkeys(served, machine.token(AgentTokenKind.AGENT))
    return shared_instances(machine, tokens)


def before_shared_stop(machine: Installed, timeout_s: float, report: Progress) -> None:
    """Returns when the shared Envoy can stop. Raises `CommandError` if that will cut calls."""
    envoy = Envoy(admin_address(machine, SHARED_ID))
    try:
        instances = _all_members(machine)
    except ApiError as error:
        report(f"==> Callers cannot be informed, so Envoy refuses new connections instead: {error}")
        hooks.refuse_calls(envoy, time.monotonic() + timeout_s / 2)
    else:
        shared_hooks.before_stop(instances, envoy, timeout_s, report)


def after_shared_start(machine: Installed, timeout_s: float, report: Progress) -> None:
    """Returns when callers can choose the members of the shared Envoy. Raises `CommandError`."""
    shared_hooks.after_start(_all_members(machine), timeout_s)
    report("==> The shared Envoy takes calls")


def maintenance_client(machine: Installed, service_id: str) -> Client:
    """Returns a client that may end the maintenance of an instance, or without an ID that of the node."""
    if not service_id:
        return machine.agent(AgentTokenKind.AGENT)
    try:
        instance = ProxiedInstance.find(
            machine.agent(AgentTokenKind.DNS), service_id, by_name=False
        )
    except UnknownInstanceError:  # It has no proxy.
        return machine.client(_registration_token(machine, service_id))
    return _with_token(machine, instance)[0].client


def drain_for_removal(
    machine: Installed, service_id: str, timeout_s: float, report: Progress
) -> None:
    """Takes an added service out of use, and returns once its sidecar carries no call to it.

    Raises `OpenCallsError` after the timeout. Only the sidecar's own count decides, so that a service can
    be removed while its token or the servers are gone.
    """
    deadline = time.monotonic() + timeout_s
    address = admin_address(machine, service_id)
    if not os.path.exists(address.removeprefix("unix://")):
        return
    try:
        envoy = Envoy(address)
        envoy.require_proxy(service_id + SIDECAR_SUFFIX)
    except AbsentProxyError:  # A killed Envoy has left its socket, or the shared one lacks this ID.
        return
    except EnvoyError as error:
        raise OpenCallsError(f"calls to {service_id} may be open ({error})") from None
    try:
        instance, _ = locate(machine, service_id)
        if is_outbound_only(instance.proxy.meta):
            report(f"==> {service_id} accepts no calls, so there is nothing to drain")
        elif envoy.load().calls or instance.has_replacement():
            maintenance.drain(instance, address, timeout_s=timeout_s, is_forced=True, report=report)
    except CommandError as error:
        report(f"==> Warning: {str(error).splitlines()[0]}")
    try:
        waiting.wait_while(lambda: envoy.load().calls, deadline)
        calls = envoy.load().calls
    except EnvoyError as error:
        raise OpenCallsError(f"calls to {service_id} may be open ({error})") from None
    if calls:
        raise OpenCallsError(
            f"calls to {service_id} are still open ({calls}) after {timeout_s:g} s"
        )


def admin_address(machine: Installed, service_id: str) -> str:
    """Returns the admin interface of the machine's gateway or edge, or of an added service's sidecar."""
    if added := definition.read(definition.path_of(machine.folder, service_id)):
        service_id = added.envoy_id
    if not machine.has_units:
        return sockets.envoy_flags(machine.config, machine.directory, service_id)[-1]
    unit = sidecar.unit_of(service_id)
    for proxy in PROXY_ROLES:
        if proxy.service == service_id and (machine.folder / proxy.token_file).exists():
            unit = proxy.unit
    return f"unix://{texts.admin_socket(unit)}"


def _registration_token(machine: Installed, service_id: str) -> str:
    """Returns the token with which a service was registered by hand, or ""."""
    for body in machine.config.service_definitions:
        row = decode_service_definition(dict(body))
        if (row.service.id or row.service.service) == service_id:
            return row.token or machine.token(AgentTokenKind.REGISTRATION)
    with host.as_owner(machine.directory):
        return stored_token(Path(machine.config.data_dir), service_id)
