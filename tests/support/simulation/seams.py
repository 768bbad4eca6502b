"""Replaces what a process gets from its operating system: clocks, randomness, threads, sockets and disks.

This is the complete list of differences between a simulated agent and a real one. The product has no
hooks for it.
"""

import _ssl
import asyncio
import ctypes
import errno
import gc
import ipaddress
import os
import random
import socket
import ssl
import stat
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import cache, lru_cache
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from proconsul.agent.services import resumption
from proconsul.app import agent
from proconsul.app.invitation import enrol_once
from proconsul.audit.sink import AuditFileSink
from proconsul.cluster.peer_admission import datacenters_of
from proconsul.config import sockaddr
from proconsul.mesh.xds.server import XdsServer
from proconsul.net import tls
from proconsul.pki import der
from proconsul.raft.store import DiskFull, LmdbStore
from proconsul.rpc.forward import Forwarder
from proconsul.runtime import sign_of_life
from proconsul.runtime.loops import EventLoop, LoopThread
from proconsul.server.scheduled_snapshots import worker
from proconsul.util.errors import ProconsulError
from tests.support.simulation import envoy_tunnels
from tests.support.simulation.commands import BlockingSocket, block_on
from tests.support.simulation.envoy import Envoy
from tests.support.simulation.http_proxy import open_tunnel
from tests.support.simulation.kernel import Process, current
from tests.support.simulation.network import os_error

DISK_BLOCKS = 10 << 20


@contextmanager
def simulated_system(rng: random.Random) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.upper().startswith(("CONSUL_", "PROCONSUL_HTTP", "HTTP_PROXY", "NOTIFY_")):
                patch.delenv(name)
        for replace in (_clocks, _certificate_clock, _threads, _sockets, _disks, _programs):
            replace(patch)
        _audit_log(patch)
        _intruders(patch)
        _randomness(patch, rng)
        with _calendar(), _async_generators():
            yield


def _in_processes(real: Any, simulated: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that calls `simulated` with the running process, and `real` outside of one."""

    def either(*args: Any, **options: Any) -> Any:
        if type(process := current()) is Process:
            return simulated(process, *args, **options)
        return real(*args, **options)

    return either


def _replace(patch: pytest.MonkeyPatch, owner: Any, name: str, simulated: Any) -> None:
    patch.setattr(owner, name, _in_processes(getattr(owner, name), simulated))


def _nothing(*_: object) -> None:
    pass


async def _no_work(*_: object) -> None:
    pass


def _clocks(patch: pytest.MonkeyPatch) -> None:
    real = time.time, time.time_ns, time.monotonic
    _replace(patch, time, "time", lambda process: process.host.wall())
    _replace(patch, time, "time_ns", lambda process: int(process.host.wall() * 1e9))
    _replace(patch, time, "monotonic", lambda process: process.kernel.now)
    _replace(patch, time, "perf_counter", lambda process: process.kernel.now)
    _replace(patch, time, "sleep", lambda _, s: s > 1e-3 and block_on(asyncio.sleep(s)))
    _replace_defaults(patch, {id(clock): getattr(time, clock.__name__) for clock in real})


def _replace_defaults(patch: pytest.MonkeyPatch, simulated: dict[int, Any]) -> None:
    for function in _functions(len(sys.modules)):  # such as `wall: Callable[[], float] = time.time`
        if any(id(value) in simulated for value in function.__defaults__ or ()):
            defaults = tuple(simulated.get(id(value), value) for value in function.__defaults__)
            patch.setattr(function, "__defaults__", defaults)
        for name, value in (function.__kwdefaults__ or {}).items():
            if id(value) in simulated:
                patch.setitem(function.__kwdefaults__, name, simulated[id(value)])


@lru_cache(1)
def _functions(_module_count: int) -> list[FunctionType]:
    """Searches only after an import, because a fork copies the memory of each object that it looks at."""
    modules = [
        module for name, module in sys.modules.copy().items() if name.startswith("proconsul.")
    ]
    return [
        function for module in modules for function in _functions_with_callable_defaults(module)
    ]


@cache
def _functions_with_callable_defaults(module: ModuleType) -> list[FunctionType]:
    members: list[Any] = []
    for value in vars(module).values():
        is_own_class = isinstance(value, type) and value.__module__ == module.__name__
        members += vars(value).values() if is_own_class else (value,)
    functions = [member for member in members if type(member) is FunctionType]
    return [function for function in functions if any(map(callable, _defaults(function)))]


def _defaults(function: FunctionType) -> list[Any]:
    return [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]


@contextmanager
def _calendar() -> Iterator[None]:
    """Replaces `datetime.now` in the type itself, because msgspec would not accept a subclass."""
    (attributes,) = gc.get_referents(vars(datetime))
    real = attributes["now"]
    attributes["now"] = classmethod(lambda cls, tz=None: cls.fromtimestamp(time.time(), tz))
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(datetime))
    try:
        yield
    finally:
        attributes["now"] = real
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(datetime))


def _certificate_clock(patch: pytest.MonkeyPatch) -> None:
    """Makes OpenSSL check certificates at the machine's time, for which `ssl` has no interface."""
    openssl = ctypes.CDLL(getattr(_ssl, "__file__", None))
    wrap_bio = ssl.SSLContext.wrap_bio
    openssl.SSL_get0_param.restype = ctypes.c_void_p
    openssl.X509_VERIFY_PARAM_set_time.argtypes = ctypes.c_void_p, ctypes.c_long
    offset = object.__basicsize__ + ctypes.sizeof(ctypes.c_void_p)  # of `ssl` in `PySSLSocket`

    def wrap(
        process: Process, context: ssl.SSLContext, *args: Any, **options: Any
    ) -> ssl.SSLObject:
        # With a fixed group, the size and the cost of a handshake do not depend on the host's OpenSSL.
        if not options.get("server_side"):
            context.set_ecdh_curve("prime256v1")
        wrapped = wrap_bio(context, *args, **options)
        native = ctypes.c_void_p.from_address(id(wrapped._sslobj) + offset)
        openssl.X509_VERIFY_PARAM_set_time(openssl.SSL_get0_param(native), int(process.host.wall()))
        return wrapped

    _replace(patch, ssl.SSLContext, "wrap_bio", wrap)
    if hasattr(tls, "_key_id"):  # It is pure, and takes 5 % of a history's time.
        patch.setattr(tls, "_key_id", cache(tls._key_id))
    patch.setattr(der, "has_more_parts", cache(der.has_more_parts))  # It is pure, too.


def _randomness(patch: pytest.MonkeyPatch, rng: random.Random) -> None:
    """Seeds timers, IDs and keys. Signatures stay random, so a replay is close but not exact."""

    def new_key(_process: Process, curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(rng.getrandbits(200), curve)

    _replace(patch, ec, "generate_private_key", new_key)
    seed = random.Random.seed
    _replace(patch, random.Random, "seed", lambda _, new, a=None: seed(new, a or rng.random()))
    _replace(patch, random, "_urandom", lambda _, size: rng.randbytes(size))
    _replace(patch, uuid, "uuid4", lambda _: uuid.UUID(int=rng.getrandbits(128), version=4))


def _threads(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LoopThread, "__init__", lambda self, _name: EventLoop.__init__(self))
    patch.setattr(LoopThread, "_start", _nothing)
    patch.setattr(LoopThread, "stop", _no_work)
    patch.setattr(LoopThread, "has_ended", False)
    patch.setattr("proconsul.net.outbound._tls_loop", lambda: LoopThread("tls"))
    runtime = "proconsul.runtime"
    patch.setattr(f"{runtime}.workers.WorkerPool.post", lambda _, call: current().call_soon(call))
    patch.setattr(f"{runtime}.workers.WorkerPool.drain", lambda pool: pool.run(_nothing))
    patch.setattr(f"{runtime}.scheduler.Scheduler.has_time", lambda _: True)
    # These two concern the memory of the real process.
    patch.setattr(f"{runtime}.memory.freeze_after_start", _nothing)
    patch.setattr("proconsul.telemetry.runtime_metrics.RuntimeMetrics.run", _no_work)


def _audit_log(patch: pytest.MonkeyPatch) -> None:
    """Writes each line immediately, since the sink's thread would not follow the virtual time."""
    put = AuditFileSink.put

    def write(sink: AuditFileSink, line: bytes, *, has_priority: bool) -> None:
        put(sink, line, has_priority=has_priority)
        if type(process := current()) is Process and process.is_alive:
            with suppress(OSError):
                sink._write_batch()
            sink._file.close()

    patch.setattr(AuditFileSink, "open", _nothing)
    patch.setattr(AuditFileSink, "put", write)


@contextmanager
def _async_generators() -> Iterator[None]:
    def finalize(generator: Any) -> None:
        if type(process := current()) is Process and process.is_alive:
            process.create_task(generator.aclose())

    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, finalize)
    try:
        yield
    finally:
        sys.set_asyncgen_hooks(*hooks)


def _sockets(patch: pytest.MonkeyPatch) -> None:
    def bind(process: Process, _socket: object, address: Any) -> None:
        if not process.host.owns(address[0]):
            raise os_error(errno.EADDRNOTAVAIL)

    def refuse(*args: object) -> None:
        raise AssertionError(f"a simulated process used a real socket: {args}")

    def no_netlink(*_: object) -> None:
        raise os_error(errno.EAFNOSUPPORT)

    def interfaces(process: Process) -> list[sockaddr.Interface]:
        if not process.host.has_address:
            return []
        return [sockaddr.Interface("lan", ipaddress.ip_address(process.host.address), True, 24)]

    real = sockaddr.interfaces
    _replace(patch, sockaddr, "interfaces", interfaces)
    _replace_defaults(patch, {id(real): sockaddr.interfaces})
    patch.setattr("proconsul.host.services.ports.listeners", lambda *_, **__: [])
    patch.setattr("proconsul.agent.devices.keeper.listeners", lambda _: [])
    patch.setattr(
        "proconsul.agent.devices.keeper.is_own", lambda ip, **_: current().host.owns(str(ip))
    )
    for module in ("agent.devices.keeper", "cli.machine.external_flags"):
        patch.setattr(f"proconsul.{module}.is_broadcast", lambda _: False)
    patch.setattr("proconsul.runtime.portable.open_netlink", no_netlink)
    _replace(patch, socket.socket, "bind", bind)
    for name in ("connect", "connect_ex", "listen", "sendto"):
        _replace(patch, socket.socket, name, refuse)
    _replace(patch, socket, "create_connection", lambda _, *args: BlockingSocket(*args))
    _replace(patch, socket, "getaddrinfo", lambda process, *a, **_: process.host.resolve(*a))
    patch.setattr("proconsul.host.system.check_port", _nothing)
    # A simulated machine has neither Unix sockets nor other users, so its commands use the ports.
    patch.setattr("proconsul.host.setup.startup._plan_sockets", lambda *_: ())
    patch.setattr("proconsul.host.installed.Installed.lacks_sockets", _nothing)
    patch.setattr("proconsul.host.status.system.users_at", lambda _: set())
    patch.setattr("proconsul.net.dns_server._Datagrams", lambda *_: SimpleNamespace(close=_nothing))


def _disks(patch: pytest.MonkeyPatch) -> None:
    """Files are real. On a full disk, Raft's log takes nothing, and other writes fail at their sync."""
    open_log = LmdbStore.__init__
    write_log = LmdbStore.write
    close_log = LmdbStore.close

    def open_until_exit(store: LmdbStore, *args: Any) -> None:
        open_log(store, *args)
        store.close = current().files.close
        current().files.callback(close_log, store)
        current().raft_logs.append(store)
        current().files.callback(current().raft_logs.remove, store)

    def write(store: LmdbStore, outputs: Any) -> None:
        if current().host.is_disk_full:
            raise DiskFull("raft log cannot be written, its disk is full")
        write_log(store, outputs)

    def sync(process: Process, _descriptor: int) -> None:
        if process.host.is_disk_full:
            raise os_error(errno.ENOSPC)

    def usage(process: Process, _where: object) -> os.statvfs_result:
        free = 0 if process.host.is_disk_full else DISK_BLOCKS // 2
        return os.statvfs_result((4096, 4096, DISK_BLOCKS, free, free, 0, 0, 0, 0, 255))

    def stat_path(process: Process, *args: Any, **options: Any) -> os.stat_result:
        return process.host.network.disks.translate(real_stat(*args, **options))

    def stat_descriptor(process: Process, descriptor: int) -> os.stat_result:
        status = real_stat(descriptor)
        if stat.S_ISDIR(status.st_mode):  # `rmtree` compares it with the result of `scandir`.
            return status
        return process.host.network.disks.translate(status)

    real_stat = os.stat
    _replace(patch, os, "stat", stat_path)
    # LMDB refuses to open one inode twice in a process, which two block-level copies would seem to do.
    patch.setattr("lmdb._envid.os", SimpleNamespace(**vars(os) | {"stat": real_stat}))
    _replace(patch, os, "fstat", stat_descriptor)
    patch.setattr(LmdbStore, "__init__", open_until_exit)
    patch.setattr(LmdbStore, "write", write)
    patch.setattr(LmdbStore, "_probe", _nothing)  # it forks
    patch.setattr("proconsul.raft.journal.FILE_BYTES", 256 << 10)
    _replace(patch, os, "fsync", sync)
    _replace(patch, os, "fdatasync", _nothing)
    _replace(patch, os, "statvfs", usage)


def _intruders(patch: pytest.MonkeyPatch) -> None:
    """Lets root on a machine read what its processes decrypt, and change what its server responds."""
    decrypt = ssl.SSLObject.read
    dispatch = Forwarder.dispatch

    def read(process: Process, connection: ssl.SSLObject, size: int, buffer: Any = None) -> Any:
        result = decrypt(connection, size, buffer)
        if (streams := process.host.network.wiretaps.get(process.host.datacenter)) is not None:
            streams[id(connection)] += result if buffer is None else buffer[:result]
        return result

    async def respond(forwarder: Forwarder, name: str, body: bytes, peer: Any) -> list[bytes]:
        parts = await dispatch(forwarder, name, body, peer)
        host = current().host
        if host.tamper and datacenters_of(peer, "consul") - {host.datacenter}:
            return [await host.tamper(name, b"".join(parts))]
        return parts

    _replace(patch, ssl.SSLObject, "read", read)
    patch.setattr(Forwarder, "dispatch", respond)


def _programs(patch: pytest.MonkeyPatch) -> None:
    """Lets `proconsul agent` use the simulated loop, and `connect envoy` start the model of Envoy."""
    create_server = XdsServer.__init__

    def run_agent(config: Any, _warnings: object, fallback: Any) -> int:
        gc.enable()
        if config.agent_ca.invitation:
            enrol_once(config)
        current().program = program = agent._Process(config, fallback)
        try:
            return block_on(program.run())
        except (ProconsulError, OSError) as error:
            if fallback is not None:
                fallback.note_failed(error)
            raise

    def serve_xds(server: XdsServer, *args: Any, **options: Any) -> None:
        create_server(server, *args, **options)
        current().host.xds = current(), server.shared.watch

    async def run_snapshot_job(job: Any) -> Any:
        with open(job.archive_fd, "rb", closefd=False) as archive:  # noqa: ASYNC230 - it takes no virtual time
            archive.seek(0)
            return list(worker.work(job, archive))[-1]

    patch.setattr("proconsul.server.scheduled_snapshots.schedule.run_job", run_snapshot_job)
    patch.setattr("proconsul.cli.agent.run.run_agent", run_agent)
    patch.setattr(XdsServer, "__init__", serve_xds)
    patch.setattr("proconsul.telemetry.logs.set_level", _nothing)
    _replace(patch, sign_of_life, "memory_directory", lambda process: process.host.directory.parent)
    _replace(patch, resumption, "boot_id", lambda process: str(process.host.reboots))
    patch.setattr("proconsul.runtime.systemd.is_supervised", lambda: True)
    patch.setattr("syslog.syslog", _nothing)
    _replace(patch, asyncio, "run", lambda _, work: block_on(work))
    command = "proconsul.mesh.envoy_process.launcher"
    patch.setattr(f"{command}.exec_envoy", lambda _, text, *__: block_on(Envoy(text).run()))
    patch.setattr(f"{command}.start_splicer", lambda: "/run/splicer")
    patch.setattr("proconsul.mesh.splicer.sockets.BareListener", envoy_tunnels.listen)
    patch.setattr("proconsul.mesh.splicer.sockets.connect", envoy_tunnels.connect)
    patch.setattr(
        "proconsul.mesh.splicer.forwarding.ProxyForwarder._open", envoy_tunnels.open_through_proxy
    )
    patch.setattr("proconsul.net.tcp.open_tunnel", open_tunnel)
    patch.setattr(f"{command}.reported_version", lambda _: "1.40.0")
    # All simulated processes share one environment.
    patch.setattr(f"{command}.hide_token", lambda bootstrap: bootstrap)
    for module in (command, "proconsul.host.setup.preconditions"):
        patch.setattr(f"{module}.find_envoy", lambda *_: "envoy")
