"""Address settings may be templates that choose among the machine's addresses, as go-sockaddr has them."""

import ipaddress
from typing import Any

import pytest

from proconsul.config import sockaddr
from proconsul.config.sockaddr import Interface
from proconsul.config.sockaddr_functions import expand

UP = sockaddr.IFF_UP
LOOPBACK = sockaddr.IFF_UP | sockaddr.IFF_LOOPBACK


def interface(name: str, address: str, flags: int = UP, **more: Any) -> Interface:
    found = ipaddress.ip_interface(address)
    return Interface(
        name, found.ip, bool(flags & UP), found.network.prefixlen, flags, **more
    )  # fmt: skip


MACHINE = [
    interface("lo", "127.0.0.1/8", LOOPBACK),
    interface("docker0", "172.17.0.1/16"),
    interface("eth0", "10.1.2.3/24", has_default_route=True),
    interface("eth0", "fe80::1/64", has_default_route=True),
    interface("eth1", "192.168.7.8/24"),
    interface("eth1", "8.8.4.4/32"),
    interface("eth2", "10.9.9.9/8", flags=0),
]


def expanded(template: str) -> str:
    return expand(template, lambda: MACHINE)


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{{ GetPrivateIP }}", "10.1.2.3"),
        ("{{ GetPrivateIPs }}", "10.9.9.9 172.17.0.1 10.1.2.3 192.168.7.8"),
        ("{{ GetPublicIP }}:{{ GetPublicIPs }}", "8.8.4.4:8.8.4.4"),
        ('{{ GetInterfaceIP "eth1" }}', "192.168.7.8"),
        ("{{ GetInterfaceIP `lo` }}", "127.0.0.1"),
        ("{{ GetInterfaceIPs `eth[01]` }}", "10.1.2.3 192.168.7.8 8.8.4.4 fe80::1"),
        ('{{ GetPrivateInterfaces | include "network" "192.168.0.0/16" | attr "address" }}', "192.168.7.8"),
        ('{{GetPrivateInterfaces|exclude "name" "docker.*"|sort "-address"|join "address" " "}}',
         "192.168.7.8 10.1.2.3"),
        ('{{ GetAllInterfaces | include "rfc" "1918" | sort "size,name" | limit 2 | join "name" "," }}',
         "eth2,docker0"),
        ('{{ GetAllInterfaces | include "flags" "loopback" | attr "string" }}', "127.0.0.1/8"),
        ('{{ GetDefaultInterfaces | include "type" "IPv4" | math "network" "-2" | attr "address" }}',
         "10.1.2.254"),
        ('{{ range GetPrivateInterfaces }}{{ attr "address" . }} {{ end }}',
         "10.1.2.3 172.17.0.1 192.168.7.8 "),
        ('{{range $i, $e := GetPrivateInterfaces}}{{if ne $e.Name "docker0"}}{{if $i}} {{end}}'
         '{{attr "address" $e}}{{end}}{{end}}', "10.1.2.3 192.168.7.8"),
        ('{{ with $a := GetPublicInterfaces -}} {{ $a | attr "name" }} {{- end }}', "eth1"),
        ('{{ GetAllInterfaces | include "name" "wlan0" | attr "address" }}', ""),
        ('{{ GetPrivateIP | printf "%s:%d%%" }}', "10.1.2.3:%!(MISSING)%"),
        ('{{ printf "%s:%d" GetPrivateIP 8301 }}', "10.1.2.3:8301"),
        ('{{ or (GetInterfaceIP "wlan0") GetPrivateIP }}', "10.1.2.3"),
        ('{{ eq GetPrivateIP "10.1.2.3" }} {{ and 1 0 }}', "true 0"),
        ('{{ index GetPrivateInterfaces 1 | attr "name" }}', "docker0"),
        ("10.0.0.1", "10.0.0.1"),
    ],
)  # fmt: skip
def test_templates_choose_addresses(template: str, text: str) -> None:
    assert expanded(template) == text


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ("{{ GetPrivateIp }}", "function 'GetPrivateIp' not defined; there are GetAllInterfaces"),
        ("{{ GetPrivateInterfaces }}", 'must be text: add | attr "address"'),
        ('{{ GetAllInterfaces | include "nom" "x" }}', "invalid selector 'nom'"),
        ('{{ GetAllInterfaces | attr "addr" }}', "unknown attribute 'addr'"),
        ("{{ GetAllInterfaces | attr }}", "attr takes 2 arguments, not 1"),
        ('{{ "x" | sort "name" }}', "a function got an argument of the wrong type"),
        (
            '{{ GetAllInterfaces | include "name" "(" }}',
            "a function got an argument of the wrong type",
        ),
        ("{{ range . }}{{ .Foo }}{{ end }}", "interfaces have .Name, .Index and .MTU"),
        ("{{ range . }}x", "without {{ end }}"),
        ("{{ GetPrivateIP", "unterminated template"),
    ],
)
def test_a_wrong_template_is_explained(template: str, problem: str) -> None:
    with pytest.raises(ValueError, match=r".") as caught:
        expanded(template)
    assert problem in str(caught.value)


def test_the_machines_own_table_has_networks_and_flags() -> None:
    loopback = next(i for i in sockaddr.interfaces() if str(i.address) == "127.0.0.1")
    assert (loopback.name, loopback.up, loopback.mask_bits) == ("lo", True, 8)
    assert loopback.flags & sockaddr.IFF_LOOPBACK
