"""The actions of `setup -server`. They only create files, and fail if one exists."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, override

from proconsul.host import system as host
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.texts import AgentMachine
from proconsul.pki import certs
from proconsul.runtime import text_file
from proconsul.util.command_errors import CommandError


class PairPaths(NamedTuple):
    certificate: Path
    key: Path

    @classmethod
    def named(cls, stem: Path) -> PairPaths:
        return cls(Path(f"{stem}.pem"), Path(f"{stem}-key.pem"))


@dataclass(frozen=True)
class CreateAuthority(HostAction):
    paths: PairPaths

    @override
    def describe(self) -> str:
        return f"Create a CA in {self.paths.certificate} and {self.paths.key}"

    @override
    def apply(self, executor: Executor) -> None:
        _save_pair(executor, self.paths, certs.create_ca())


@dataclass(frozen=True)
class CreateCertificate(HostAction):
    paths: PairPaths
    ca: PairPaths
    machine: AgentMachine
    datacenter: str

    @override
    def describe(self) -> str:
        return f"Create a certificate in {self.paths.certificate} and {self.paths.key}"

    @override
    def apply(self, executor: Executor) -> None:
        _save_pair(executor, self.paths, self._sign())

    @override
    def check(self, executor: Executor) -> None:
        if self.ca.key.exists():
            self._sign()

    def _sign(self) -> certs.KeyPair:
        is_server = self.machine.is_server
        role = certs.CertificateRole.SERVER if is_server else certs.CertificateRole.CLIENT
        paths = (self.ca.certificate, self.ca.key)
        ca = certs.KeyPair(*(text_file.read(path, lossy=True).encode() for path in paths))
        node = self.machine.name if is_server else ""
        try:
            return certs.create_certificate(ca, role, datacenter=self.datacenter, node=node)
        except certs.SigningError as error:
            raise CommandError(str(error)) from None


@dataclass(frozen=True)
class CreateSecret(HostAction):
    path: Path
    generate: Callable[[], str]

    @override
    def describe(self) -> str:
        return f"Create a random secret in {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        _save(executor, self.path, f"{self.generate()}\n".encode(), is_secret=True)


@dataclass(frozen=True)
class RenderFile(HostAction):
    """Creates a file that may contain others, which earlier actions create."""

    path: Path
    render: Callable[[Callable[[Path], str]], str]
    """Takes a function that reads a file, and returns the content."""
    is_secret: bool = False

    @override
    def describe(self) -> str:
        return f"Write {self.path}"

    @override
    def apply(self, executor: Executor) -> None:
        _save(executor, self.path, self.render(host.read).encode(), is_secret=self.is_secret)


def _save_pair(executor: Executor, paths: PairPaths, pair: certs.KeyPair) -> None:
    _save(executor, paths.key, pair.key, is_secret=True)
    _save(executor, paths.certificate, pair.certificate, is_secret=False)


def _save(executor: Executor, path: Path, content: bytes, *, is_secret: bool) -> None:
    certs.write_new(path, content, secret=is_secret)
    executor.report(f"==> Saved {path}")
