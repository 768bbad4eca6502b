"""The packages on Debian 13, after an upgrade, on arm64, and under RPM."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, add_layer, boot, build, package_steps, packages, run
from tests.e2e.test_life_cycle import AS_NOBODY, HEAL_S, follow_readme
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers
from tests.support.previous_build import extract_previous

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1500), pytest.mark.nightly]

STEPS = package_steps()
AGENT_PID = "systemctl show -P MainPID proconsul"
ENVOY_PID = "systemctl show -P MainPID proconsul-gateway"
IMPORTS = (
    "import _cffi_backend, acme.client, botocore.session, charset_normalizer, cryptography.x509,"
    " google._upb._message, libcloud.compute.providers, lmdb.cpython, msgpack._cmsgpack, msgspec, re2,"
    " pyrage, uvloop, dulwich.pack"
)
"""The extension modules, some of which have silent fallbacks, and the libraries that load late."""
SYSTEM_SPEC = """\
Name: system
Version: 1
Release: 1
Summary: Tells RPM what dpkg has installed
License: none
Provides: /bin/sh, glibc = 2.36, libgcc, libstdc++, coreutils, findutils, grep, sed, shadow-utils
%description
%files
"""


@pytest.fixture(scope="module")
def release(packages: Path) -> Path:
    """A directory with all packages, as the release workflow builds them."""
    peers.rpmbuild()
    if not (packages / "release").exists():
        build(packages / "release", "--architectures amd64 arm64 --formats deb rpm")
    return packages / "release"


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory, packages: Path) -> Path:
    """A directory with the packages of the oldest supported release."""
    if not (dist := packages / "previous").exists():
        source = extract_previous(tmp_path_factory.mktemp("source"), ".")
        run("make", "dist", "-C", source, f"DIST={dist}", f"PYTHON={sys.executable}")
    return dist


def _download(directory: Path, package: str) -> None:
    """Fetches a package into `archives`, with the dependencies that the Debian root lacks."""
    root = peers.debian_root()
    for name in ("lists", "archives"):
        (directory / name / "partial").mkdir(parents=True)
    settings = {
        "Dir::Etc::sourcelist": root / "etc/apt/sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "Dir::State::lists": directory / "lists",
        "Dir::State::status": root / "var/lib/dpkg/status",
        "Dir::State::extended_states": directory / "extended_states",
        "Dir::Cache": directory,
        "Debug::NoLocking": "true",
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in settings.items())]
    run(*apt, "update")
    run(*apt, "install", "--download-only", "--no-install-recommends", package)


def _install_downloads(machine: Machine, name: str) -> None:
    archives = f"/mnt/machines/{name}/archives/*.deb"
    machine.types(f"DEBIAN_FRONTEND=noninteractive apt-get install -y {archives}", 2 * SLOW_S)


def _set_up(machine: Machine) -> None:
    machine.types("proconsul setup -node s1 -role server,gateway", SLOW_S)
    machine.types("proconsul kv put kept yes")


def _check_only_the_agent_restarts(machine: Machine, command: str) -> None:
    agent = machine.types(AGENT_PID)
    envoy = machine.types(ENVOY_PID)
    machine.types(command, SLOW_S)
    until_seen(machine, AGENT_PID, rf"^(?!(0|{agent})$)\d+$", HEAL_S)
    until_seen(machine, "proconsul kv get kept", "^yes$", HEAL_S)
    assert machine.types(ENVOY_PID) == envoy != "0"


def _check_python(machine: Machine) -> None:
    """The agent runs with Python 3.15, and there is bytecode for it."""
    until_seen(machine, f"readlink /proc/$({AGENT_PID})/exe", "python3.15$", HEAL_S)
    machine.types(f"/usr/lib/proconsul/bin/python -Bc '{IMPORTS}'", SLOW_S)
    bytecode = "cli/__pycache__/main.cpython-315.pyc"
    trace = "/usr/lib/proconsul/bin/python -IBv /usr/bin/proconsul version"
    machine.types(f"{AS_NOBODY} {trace} 2>&1 | grep 'code object from.*{bytecode}'")


def _check_refusal_without_python(machine: Machine, command: str) -> None:
    machine.types("mv /usr/local/bin/python3.15 /root/link")
    assert "install Python 3.15 first" in machine.tries(command, SLOW_S)[0]
    machine.types("cp /bin/true /root/python && ln -s /root/python /usr/local/bin/python3.15")
    assert "leads into a home directory" in machine.tries(command, SLOW_S)[0]
    machine.types("mv /root/link /usr/local/bin/python3.15")


def test_the_readme_leads_to_a_call_on_debian_13(tmp_path: Path, packages: Path) -> None:
    debian_13 = peers.nightly_directory("debian-trixie")
    script = f"cd /mnt\n{STEPS['install']}"
    add_layer(tmp_path / "installed", script, f"{packages}/dist:/mnt/dist:ro", root=debian_13)
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        boot(machines, packages, tmp_path / "installed/upper", root=debian_13)
        follow_readme(machines)
        _check_python(machines[0])


def test_the_previous_package_is_upgraded_and_restored(
    tmp_path: Path, previous: Path, packages: Path
) -> None:
    shutil.copytree(previous, tmp_path / "previous")
    # Between two releases, both packages have the same version.
    install = "apt-get install -y --reinstall --allow-downgrades"
    old = f"{install} /mnt/machines/previous/*.deb"
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages)
        machine.types(old, SLOW_S)
        _set_up(machine)
        _check_refusal_without_python(machine, f"{install} ./dist/proconsul_*.deb")
        until_seen(machine, "proconsul kv get kept", "^yes$", HEAL_S)
        _check_only_the_agent_restarts(machine, f"{install} ./dist/*.deb")
        _check_python(machine)
        _check_only_the_agent_restarts(machine, old)
        machine.types(STEPS["remove"], SLOW_S)
        assert not machine.types("find /usr -name '*consul*'")


def test_the_arm64_package_serves_a_key_and_configures_envoy_under_qemu(
    tmp_path: Path, release: Path
) -> None:
    root = peers.nightly_directory("debian-trixie-arm64")
    # The default CPU has pointer authentication, which is very slow to emulate.
    qemu = f"{peers.qemu_arm64()} -cpu neoverse-n1 -L {root}"
    for package in release.glob("*_arm64.deb"):
        run("dpkg-deb", "--extract", package, tmp_path)
    # Without a binfmt handler, each program has to be started through QEMU, and so outside of its root.
    prefix = tmp_path / "usr/lib/proconsul"
    (prefix / "bin/python").symlink_to(root / "opt/python3.15/bin/python3.15")
    (envoy := tmp_path / "envoy").write_text(f'#!/bin/sh\nexec {qemu} {prefix}/bin/envoy "$@"\n')
    envoy.chmod(0o755)
    python = f"{qemu} {prefix}/bin/python -I -X pycache_prefix={tmp_path}/bytecode"
    proconsul = f"{python} {tmp_path}/usr/bin/proconsul"
    with some_machines(tmp_path, [1]) as [machine]:
        assert "aarch64" in machine.types(f"{python} -c '{IMPORTS}; print(uvloop.loop)'", SLOW_S)
        machine.types(f"{proconsul} agent -dev &> agent.log &")
        until_seen(machine, "curl -s localhost:8500/v1/status/leader", ":8300", 2 * SLOW_S)
        machine.types(f"{proconsul} kv put greeting hello", SLOW_S)
        assert machine.types("curl -s localhost:8500/v1/kv/greeting?raw") == "hello"
        gateway = f"-gateway mesh -register -address 127.0.0.1:8443 -envoy-binary {envoy}"
        machine.types(f"{proconsul} connect envoy {gateway} &> envoy.log &")
        until_seen(machine, "curl -s localhost:19000/{ready,listeners}", "LIVE.*:8443", 2 * SLOW_S)


def test_rpm_installs_replaces_and_erases_the_packages(
    tmp_path: Path, release: Path, packages: Path
) -> None:
    """RPM runs on Debian, so this covers neither the names of the dependencies nor SELinux."""
    (spec := tmp_path / "system.spec").write_text(SYSTEM_SPEC)
    run(peers.rpmbuild(), "-bb", f"--define=_topdir {tmp_path}", spec)
    shutil.copytree(release, tmp_path / "new", ignore=shutil.ignore_patterns("*.deb", "*aarch64*"))
    _download(tmp_path / "rpm", "rpm")
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages)
        _install_downloads(machine, "rpm")
        machine.types('cd /mnt/machines; rpm() { command rpm --force-debian "$@" < /dev/null; }')
        machine.types("rpm -U RPMS/*/system-*", SLOW_S)
        _check_refusal_without_python(machine, "rpm -U new/proconsul-[0-9]*.rpm")
        machine.types("rpm -U new/*.rpm", SLOW_S)
        _set_up(machine)
        _check_only_the_agent_restarts(machine, "rpm --reinstall new/*.rpm")
        assert machine.types("consul kv get kept") == "yes"
        machine.types("rpm --verify proconsul{,-envoy,-consul}", SLOW_S)
        _check_python(machine)

        assert "kept /var/lib/proconsul" in machine.types(
            "rpm -e proconsul{,-envoy,-consul}", SLOW_S
        )
        assert machine.types(AGENT_PID) == machine.types(ENVOY_PID) == "0"
        assert not machine.types("find /usr /etc/systemd/system/*.wants -name '*consul*'")
