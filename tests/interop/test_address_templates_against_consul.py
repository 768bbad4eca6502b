"""Address templates give on this machine what they give Consul."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from proconsul.config.sockaddr_functions import expand
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]

TEMPLATES = [
    "{{ GetPrivateIP }}", "{{ GetPrivateIPs }}", "{{ GetPublicIP }}",
    "{{ GetInterfaceIPs `.*` }}",
    '{{ GetDefaultInterfaces | join "string" "," }}',
    '{{ GetAllInterfaces | sort "default,type,size" | join "string" "," }}',
    '{{ GetAllInterfaces | sort "-type,-address" | unique "name" | join "name" "," }}',
    '{{ GetAllInterfaces | include "flags" "forwardable|up" | join "address" "," }}',
    '{{ GetAllInterfaces | exclude "type" "ipv6" | exclude "rfc" "1122" | join "network" "," }}',
    '{{ GetAllInterfaces | include "type" "ipv4" | math "network" "-2" | join "address" "," }}',
    '{{ range $i := GetAllInterfaces -}} {{ attr "address" $i }}/{{ attr "mask_bits" . }}, {{- end }}',
    "{{ range $i, $e := GetAllInterfaces }}{{ if eq $e.MTU 1500 }}{{ $i }}.{{ .Index }}"
    "{{ else }}-{{ end }}{{ end }}",
    *(
        f'{{{{ GetAllInterfaces | join "{name}" "," }}}}'
        for name in ("binary", "first_usable", "flags", "hex", "last_usable", "netmask", "size")
    ),
]  # fmt: skip


@pytest.mark.parametrize("template", TEMPLATES)
def test_templates_mean_the_same(template: str, tmp_path: Path) -> None:
    # Consul shows what a template gave when it is no address.
    settings = {"data_dir": "/x", "bind_addr": "127.0.0.1", "client_addr": f"is:{template}"}
    (tmp_path / "a.json").write_text(json.dumps(settings))
    done = subprocess.run(
        [peers.consul(), "validate", tmp_path / "a.json"],
        capture_output=True,
        text=True,
        check=False,
    )
    shown = re.search(r"invalid ip address: (\S+)", done.stdout + done.stderr)
    assert shown is not None
    assert f"is:{expand(template)}".split()[0] == shown[1]
