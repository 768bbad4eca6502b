"""The packages on other releases of Debian, with other Pythons, on arm64, and under RPM."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, add_layer, boot, build, package_steps, packages, run
from tests.e2e.test_life_cycle import AS_NOBODY, CALL, HEAL_S, follow_readme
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
    " pyrage, uvloop"
)
"""The extension modules, some of which have silent fallbacks, and the libraries that load late."""
SYSTEM_SPEC = """\
Name: python3
Version: {version}
Release: 1
Summary: Tells RPM what dpkg has installed
License: none
Provides: /bin/sh, glibc = 2.36, libgcc, libstdc++, coreutils, findutils, grep, sed, shadow-utils
%description
%files
"""


@pytest.fixture(scope="module", autouse=True)
def debian_13() -> Path:
    """Its root. Without it, `packages` would support only one Python."""
    if not (peers.debian_root() / "etc/debian_version").read_text().startswith("12."):
        pytest.skip("these tests need a machine with Debian 12")
    return peers.nightly_directory("debian-trixie")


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


def _download(directory: Path, root: Path, package: str) -> None:
    """Fetches a package of `root`'s release into `archives`, with the dependencies that Debian 12 lacks."""
    for name in ("lists", "archives"):
        (directory / name / "partial").mkdir(parents=True)
    settings = {
        "Dir::Etc::sourcelist": root / "etc/apt/sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "Dir::State::lists": directory / "lists",
        "Dir::State::status": peers.debian_root() / "var/lib/dpkg/status",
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


def _check_python(machine: Machine, version: str) -> None:
    """The agent runs with that version, and there is bytecode for it."""
    until_seen(machine, f"readlink /proc/$({AGENT_PID})/exe", f"python{version}$", HEAL_S)
    machine.types(f"/usr/lib/proconsul/bin/python -Bc '{IMPORTS}'", SLOW_S)
    bytecode = f"cli/__pycache__/main.cpython-{version.replace('.', '')}.pyc"
    trace = "/usr/lib/proconsul/bin/python -IBv /usr/bin/proconsul version"
    machine.types(f"{AS_NOBODY} {trace} 2>&1 | grep 'code object from.*{bytecode}'")


def test_the_readme_leads_to_a_call_on_debian_13(
    tmp_path: Path, packages: Path, debian_13: Path
) -> None:
    script = f"cd /mnt\n{STEPS['install']}"
    add_layer(tmp_path / "installed", script, f"{packages}/dist:/mnt/dist:ro", root=debian_13)
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        boot(machines, packages, tmp_path / "installed/upper", root=debian_13)
        follow_readme(machines)
        _check_python(machines[0], "3.13")


def test_the_readme_leads_to_a_call_on_debian_12_that_outlasts_an_upgrade_of_python(
    tmp_path: Path, packages: Path, debian_13: Path
) -> None:
    _download(tmp_path / "python", debian_13, "python3")
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as (first, second):
        boot([first, second], packages, packages / "installed/upper")
        follow_readme([first, second])
        _check_python(first, "3.11")
        agent = first.types(AGENT_PID)
        trigger = "dpkg-trigger --no-await /usr/bin/python3 && dpkg --triggers-only --pending"
        assert "triggers for proconsul" in first.types(trigger)
        until_seen(first, "systemctl list-jobs", "No jobs")
        assert first.types(AGENT_PID) == agent, "a patch release of Python restarts nothing"

        _install_downloads(first, "python")
        _check_python(first, "3.13")
        until_seen(first, "proconsul status", "Everything works", HEAL_S)
        assert first.types(CALL) == "m2"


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
        _check_only_the_agent_restarts(machine, f"{install} ./dist/*.deb")
        _check_python(machine, "3.11")
        _check_only_the_agent_restarts(machine, old)
        machine.types(STEPS["remove"], SLOW_S)
        assert not machine.types("find /usr -name '*consul*'")


@pytest.mark.parametrize("python", ["python3.12", "python3.14", "python3.15"])
def test_the_demo_passes_with_a_python_that_debian_lacks(
    tmp_path: Path, packages: Path, python: str
) -> None:
    script = f"""
        ln -sf /opt/bin/{python} /usr/bin/python3
        ln -s /opt/lib/{python} /usr/lib
        dpkg -i /mnt/*.deb
        /usr/lib/proconsul/bin/python -Bc '{IMPORTS}; print(uvloop.loop.__file__)' > /loaded
        ip link set lo up
        {AS_NOBODY} env -C /tmp HOME=/tmp proconsul dev -once
    """
    add_layer(
        tmp_path, script, f"{packages}/dist:/mnt:ro", f"{peers.nightly_directory(python)}:/opt:ro"
    )
    assert f"cpython-3{python[-2:]}-" in (tmp_path / "upper/loaded").read_text()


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
    run("ln", "-sf", root / "usr/bin/python3", prefix / "bin/python")
    (prefix / "pyvenv.cfg").write_text(f"home = {root}/usr/bin\n")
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
    tmp_path: Path, release: Path, packages: Path, debian_13: Path
) -> None:
    """RPM runs on Debian, so this covers neither the names of the dependencies nor SELinux."""
    for version in ("3.10", "3.11", "3.13", "3.16"):
        (spec := tmp_path / "system.spec").write_text(SYSTEM_SPEC.format(version=version))
        run(peers.rpmbuild(), "-bb", f"--define=_topdir {tmp_path}", spec)
    shutil.copytree(release, tmp_path / "new", ignore=shutil.ignore_patterns("*.deb", "*aarch64*"))
    _download(tmp_path / "rpm", peers.debian_root(), "rpm")
    _download(tmp_path / "python", debian_13, "python3")
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages)
        _install_downloads(machine, "rpm")
        machine.types('cd /mnt/machines; rpm() { command rpm --force-debian "$@" < /dev/null; }')
        for version in ("3.10", "3.16"):
            refusal, _ = machine.tries(f"rpm -U RPMS/*/python3-{version}-* new/*.rpm", SLOW_S)
            assert "python3 < 3.16~) is needed" in refusal
        machine.types("rpm -U RPMS/*/python3-3.11-* new/*.rpm", SLOW_S)
        _set_up(machine)
        _check_only_the_agent_restarts(machine, "rpm --reinstall new/*.rpm")
        assert machine.types("consul kv get kept") == "yes"
        machine.types("rpm --verify proconsul{,-envoy,-consul}", SLOW_S)

        _install_downloads(machine, "python")
        _check_only_the_agent_restarts(machine, "rpm -U RPMS/*/python3-3.13-*")
        _check_python(machine, "3.13")

        assert "kept /var/lib/proconsul" in machine.types(
            "rpm -e proconsul{,-envoy,-consul}", SLOW_S
        )
        assert machine.types(AGENT_PID) == machine.types(ENVOY_PID) == "0"
        assert not machine.types("find /usr /etc/systemd/system/*.wants -name '*consul*'")
