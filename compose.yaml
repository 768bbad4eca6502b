# Two datacenters, federated through mesh gateways, with TLS, encrypted gossip and ACLs that deny by default.
# Each server's RPC and gossip listen only on its datacenter's network. See docs/tutorials/install.md#containers.
name: proconsul

x-common: &common
  image: localhost/proconsul
  pull_policy: never
  user: proconsul
  cap_drop: [ALL]
  restart: on-failure

x-polling: &polling { interval: 2s, start_period: 2m }

x-server: &server
  <<: *common
  stop_grace_period: 45s
  healthcheck:
    <<: *polling
    test: "curl -fs localhost:8500/v1/status/leader | grep -q :"

x-gateway: &gateway
  <<: *common
  environment:
    CONSUL_HTTP_TOKEN_FILE: /consul/config/tokens/gateway
  healthcheck:
    <<: *polling
    test: >
      curl -fs -H "X-Consul-Token: $$(cat $$CONSUL_HTTP_TOKEN_FILE)"
      'localhost:8500/v1/health/service/mesh-gateway?passing' | grep -q Node

services:
  dc1:
    <<: *server
    networks:
      dc1: { ipv4_address: 10.83.1.10 }
      wan: { ipv4_address: 10.83.0.11 }
    ports: ["127.0.0.1:8500:8500"]
    volumes: ["dc1-config:/consul/config", "dc1-data:/consul/data"]
    environment:
      CONSUL_HTTP_TOKEN_FILE: /consul/config/tokens/management
    # `setup` keeps the files of an earlier run.
    command:
      - sh
      - -ec
      - |
        proconsul setup -dir /consul -node s1 -role server,gateway \
          -address 10.83.1.10 -wan-address 10.83.0.11 >/dev/null
        exec docker-entrypoint.sh agent -hcl 'addresses { http = "0.0.0.0" }'

  dc1-gateway:
    <<: *gateway
    network_mode: service:dc1
    depends_on:
      dc1: { condition: service_healthy, restart: true }
    volumes: ["dc1-config:/consul/config:ro"]
    command: >
      connect envoy -gateway=mesh -register -expose-servers
      -address 10.83.1.10:8443 -wan-address 10.83.0.11:8443

  # Invites dc2 once, and exits.
  invite:
    <<: *common
    network_mode: service:dc1
    depends_on:
      dc1-gateway: { condition: service_healthy }
    volumes: ["dc1-config:/consul/config", "invitation:/consul/data"]
    command:
      - sh
      - -ec
      - |
        rm -f /consul/config/first-start.hcl
        test -s /consul/data/dc2 ||
          proconsul federation invite dc2 -uses 1 -token-file /consul/config/tokens/management >/consul/data/dc2

  dc2:
    <<: *server
    networks:
      dc2: { ipv4_address: 10.83.2.10 }
      wan: { ipv4_address: 10.83.0.12 }
    ports: ["127.0.0.1:8501:8500"]
    depends_on:
      invite: { condition: service_completed_successfully }
    volumes: ["dc2-config:/consul/config", "dc2-data:/consul/data", "invitation:/invitation:ro"]
    command:
      - sh
      - -ec
      - |
        proconsul setup -dir /consul -node t1 -role server,gateway -join @/invitation/dc2 \
          -address 10.83.2.10 -wan-address 10.83.0.12 >/dev/null
        exec docker-entrypoint.sh agent -hcl 'addresses { http = "0.0.0.0" }'

  dc2-gateway:
    <<: *gateway
    network_mode: service:dc2
    depends_on:
      dc2: { condition: service_healthy, restart: true }
    volumes: ["dc2-config:/consul/config:ro"]
    command: >
      connect envoy -gateway=mesh -register -expose-servers
      -address 10.83.2.10:8443 -wan-address 10.83.0.12:8443

networks:
  wan: { ipam: { config: [subnet: 10.83.0.0/24] } }
  dc1: { ipam: { config: [subnet: 10.83.1.0/24] } }
  dc2: { ipam: { config: [subnet: 10.83.2.0/24] } }

volumes:
  dc1-config:
  dc1-data:
  dc2-config:
  dc2-data:
  invitation:
