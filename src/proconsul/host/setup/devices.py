"""Prepares a machine for the devices that the centre may declare for it later, without a login."""

from dataclasses import dataclass
from typing import override

from proconsul.agent.devices.files import MACHINE_FILE
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.host import texts
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.installed import Installed
from proconsul.host.services import shared_envoy
from proconsul.host.setup.spec import MachineSpec


@dataclass(frozen=True)
class PrepareDevices(HostAction):
    """It starts no process. `shared_envoy.follow_devices` does that for the first device."""

    spec: MachineSpec

    @override
    def describe(self) -> str:
        secret = self.spec.config / (texts.SERVICE_TOKEN_PREFIX + SHARED_ID)
        step = f"Prepare {secret} and {self.spec.config / MACHINE_FILE} for declared devices"
        networks = self.spec.device_networks
        if networks is None:
            return step
        return f"{step}, and limit their addresses to: {', '.join(networks) or 'none'}"

    @override
    def apply(self, executor: Executor) -> None:
        machine = Installed(self.spec.directory, executor.config, self.spec.stamp)
        shared_envoy.ensure_secret(machine, self.spec.device_networks)
