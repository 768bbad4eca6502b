"""Stands in for the scheduler, the kubelet, the cluster's DNS and a cloud's load balancer.

cluster.py starts it in the network namespace of the only node, with its configuration as JSON.
"""

import json
import os
import socket
import sys
import threading
from contextlib import suppress

from dnslib import QTYPE, RCODE, RR, A, DNSRecord

from tests.kubernetes.kube_api import BRIDGE_IP, KubeApi, Object, path_of
from tests.kubernetes.pods import Pod


def _dns_name(item: Object) -> str:
    return f"{item['metadata']['name']}.{item['metadata']['namespace']}.svc.cluster.local."


class Node:
    def __init__(self, config: Object) -> None:
        self._config = config
        self._api = KubeApi(config["network"], config["ca_file"])
        self._pods: dict[str, Pod] = {}
        self._addresses: dict[str, list[str]] = {}

    def run(self) -> None:
        addresses = [{"type": "InternalIP", "address": self._config["address"]}]
        node = {"metadata": {"name": self._config["name"]}, "status": {"addresses": addresses}}
        self._api.request("POST", "/api/v1/nodes", node)
        for loop in (
            self._watch_secrets,
            self._watch_services,
            self._watch_endpoints,
            self._serve_dns,
        ):
            threading.Thread(target=loop, daemon=True).start()
        self._watch_pods()

    def _watch_pods(self) -> None:
        for event, manifest in self._api.watch("pods"):
            uid = manifest["metadata"]["uid"]
            if uid not in self._pods:
                self._pods[uid] = Pod(self._api, self._config, manifest, len(self._pods) + 2)
                threading.Thread(target=self._pods[uid].run, daemon=True).start()
            if event == "DELETED" or "deletionTimestamp" in manifest["metadata"]:
                self._pods[uid].deleted.set()

    def _watch_secrets(self) -> None:
        for event, secret in self._api.watch("secrets"):
            for pod in list(self._pods.values()):
                if event == "MODIFIED" and not pod.deleted.is_set():
                    pod.refresh(secret)

    def _watch_services(self) -> None:
        """Load balancers get the node's address, and kube-proxy forwards their ports."""
        status = {"status": {"loadBalancer": {"ingress": [{"ip": self._config["address"]}]}}}
        for event, service in self._api.watch("services"):
            if (address := service["spec"].get("clusterIP", "None")) != "None":
                self._addresses[_dns_name(service)] = [] if event == "DELETED" else [address]
            if event == "ADDED" and service["spec"]["type"] == "LoadBalancer":
                self._api.request("PATCH", f"{path_of('services', service)}/status", status)

    def _watch_endpoints(self) -> None:
        for event, endpoints in self._api.watch("endpoints"):
            if "service.kubernetes.io/headless" in endpoints["metadata"].get("labels", {}):
                subsets = [] if event == "DELETED" else endpoints.get("subsets", [])
                self._addresses[_dns_name(endpoints)] = [
                    address["ip"] for subset in subsets for address in subset.get("addresses", [])
                ]

    def _serve_dns(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind((BRIDGE_IP, 53))
            while True:
                packet, client = server.recvfrom(4096)
                reply = DNSRecord.parse(packet).reply()
                addresses = self._addresses.get(str(reply.q.qname).lower(), [])
                reply.header.rcode = RCODE.NOERROR if addresses else RCODE.NXDOMAIN
                if reply.q.qtype == QTYPE.A:
                    reply.add_answer(*(RR(reply.q.qname, rdata=A(ip), ttl=5) for ip in addresses))
                with suppress(OSError):
                    server.sendto(reply.pack(), client)


if __name__ == "__main__":
    os.umask(0o022)
    Node(json.loads(sys.argv[1])).run()
