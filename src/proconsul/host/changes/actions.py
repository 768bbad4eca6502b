"""The actions on files, users and programs that several plans share."""

from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import override

from proconsul.host import sockets, texts
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.runtime import atomic_file
from proconsul.util import socket_paths


@dataclass(frozen=True)
class Announce(HostAction):
    """Gives the operator a message."""

    message: str
    is_warning: bool = False
    in_dry_run: bool = False
    """True if the message does not depend on the actions before it."""

    @override
    def describe(self) -> None:
        return None

    @override
    def apply(self, executor: Executor) -> None:
        (executor.warn if self.is_warning else executor.report)(f"==> {self.message}")

    @override
    def check(self, executor: Executor) -> None:
        if self.in_dry_run:
            self.apply(executor)


@dataclass(frozen=True)
class CheckPrivate(HostAction):
    paths: tuple[Path, ...]

    @override
    def describe(self) -> str:
        return f"Check that no other user can change {', '.join(map(str, self.paths))}"

    @override
    def apply(self, executor: Executor) -> None:
        self.check(executor)

    @override
    def check(self, executor: Executor) -> None:
        for path in filter(Path.exists, self.paths):
            host.check_private(path)


@dataclass(frozen=True)
class CreateDirectory(HostAction):
    """Creates a directory that only its owner can enter."""

    path: Path

    @override
    def describe(self) -> str:
        return f"Create the directory {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)


@dataclass(frozen=True)
class WriteFile(HostAction):
    """Replaces a file atomically."""

    path: Path
    text: str = field(repr=False)
    mode: int = 0o644

    @override
    def describe(self) -> str:
        return f"Write {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        atomic_file.write(self.path, self.text, self.mode)


@dataclass(frozen=True)
class RenameFile(HostAction):
    path: Path
    target: Path

    @override
    def describe(self) -> str:
        return f"Rename {self.path} to {self.target}"

    @override
    def apply(self, executor: Executor) -> None:
        self.path.rename(self.target)


@dataclass(frozen=True)
class DeleteFile(HostAction):
    path: Path

    @override
    def describe(self) -> str:
        return f"Delete {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        self.path.unlink(missing_ok=True)


@dataclass(frozen=True)
class DeleteEmptyDirectory(HostAction):
    path: Path

    @override
    def describe(self) -> str:
        return f"Delete {self.path} if it is empty"

    @override
    def apply(self, executor: Executor) -> None:
        with suppress(OSError):
            self.path.rmdir()


@dataclass(frozen=True)
class CreateUsers(HostAction):
    has_gateway: bool

    @override
    def describe(self) -> str:
        if self.has_gateway:
            return f"Ensure that the users {texts.USER} and {texts.GATEWAY_USER} and their directories exist"
        return f"Ensure that the user {texts.USER} and its directories exist"

    @override
    def apply(self, executor: Executor) -> None:
        host.create_users(has_gateway=self.has_gateway)


@dataclass(frozen=True)
class CreateSocketDirectories(HostAction):
    has_gateway: bool

    @override
    def describe(self) -> str:
        return (
            f"Ensure that the group {texts.ENVOY_GROUP} and {socket_paths.SYSTEM_DIRECTORY} exist"
        )

    @override
    def apply(self, executor: Executor) -> None:
        sockets.create_directories(has_gateway=self.has_gateway)


@dataclass(frozen=True)
class ShareGatewayToken(HostAction):
    @override
    def describe(self) -> str:
        return f"Let the group {texts.GATEWAY_USER} read the gateway's token"

    @override
    def apply(self, executor: Executor) -> None:
        host.share_gateway_token()
