# The documentation site: `make docs` builds it into build/site.
site_name: proconsul
site_description: Service discovery and a service mesh for several datacenters, compatible with Consul
site_dir: build/site
copyright: Apache-2.0. Not affiliated with HashiCorp. Consul is a trademark of HashiCorp.

# A page outside the navigation, a broken link or a broken anchor fails the build
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
exclude_docs: /search-words.toml

hooks:
  - scripts/site_hooks.py
  - scripts/search_hooks.py

plugins:
  - search:
      # scripts/search_hooks.py sets the separator of words, and the weight and tags of each section
      fields:
        title: { boost: 10.0 }
        tags: { boost: 8.0 }
  - offline

theme:
  name: material
  font: false # The site loads nothing from other hosts
  icon:
    logo: material/lan
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Switch to the dark theme }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Switch to the light theme }
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight

extra_css:
  - assets/site.css
extra:
  polyfills:
    - assets/iframe-worker.js # The search needs it under file://. Material would load it from a CDN

markdown_extensions:
  - md_in_html
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

nav:
  - Home: README.md
  - Tutorials:
      - Two datacenters on one machine: tutorials/getting-started.md
      - Install for production: tutorials/install.md
      - Run shops from one desk: tutorials/shops.md
      - Work as a team: tutorials/team.md
      - The third month: tutorials/third-month.md
  - How-to guides:
      - Operate:
          - Everyday operation: how-to/operating.md
          - Monitor and alert: how-to/monitoring.md
          - Look after a machine: how-to/changing-machines.md
          - Installation options: how-to/install-options.md
          - Set it up by hand: how-to/manual-setup.md
          - Upgrade and downgrade: how-to/upgrading.md
          - Back up and restore: how-to/snapshots.md
          - Use the console: how-to/console.md
          - See the traffic between services: how-to/traffic.md
          - Migrate from Consul: how-to/migrating.md
      - Runbooks:
          - Lost quorum: how-to/runbooks/lost-quorum.md
          - Lost primary: how-to/runbooks/lost-primary.md
          - Lost datacenter: how-to/runbooks/lost-datacenter.md
          - Lost management token: how-to/runbooks/lost-token.md
          - A machine was copied: how-to/runbooks/copied-machine.md
          - Expired certificates: how-to/runbooks/expired-certificates.md
          - A peering does not work: how-to/runbooks/broken-peering.md
          - Full disk: how-to/runbooks/full-disk.md
          - States differ: how-to/runbooks/replicas-differ.md
          - A server does not start: how-to/runbooks/damaged-data.md
      - Federate:
          - Add a site: how-to/add-a-site.md
          - Share data between datacenters: how-to/federation.md
          - Invite machines: how-to/invitations.md
          - List and revoke machines: how-to/machines.md
          - People and tokens: how-to/people.md
          - Take access away: how-to/take-access-away.md
          - Look up a service in many datacenters: how-to/datacenter-groups.md
          - Read replicas: how-to/read-replicas.md
          - Branches: how-to/branches.md
          - Peer with another cluster: how-to/peering.md
          - Change the primary: how-to/changing-the-primary.md
      - Secure:
          - Keep an audit log: how-to/audit-log.md
          - Use your own CA: how-to/own-ca.md
          - Run it in containers: how-to/containers.md
          - Run it on Kubernetes: how-to/kubernetes.md
          - Join clients with a JWT: how-to/auto-config.md
      - Run the mesh:
          - Services and devices: how-to/services.md
          - Intentions and routing: how-to/routing.md
          - Extend Envoy: how-to/envoy-extensions.md
          - Publish a web site: how-to/publish.md
          - Deploy and drain: how-to/deploying.md
          - Proxies and gateways: how-to/mesh.md
          - Configure proxies: how-to/proxy-settings.md
          - Use the transparent proxy: how-to/transparent-proxy.md
          - Find out why a call fails: how-to/mesh-why.md
          - Find out why a published site fails: how-to/troubleshoot-the-edge.md
      - Integrate:
          - Nomad: how-to/nomad.md
          - Vault: how-to/vault.md
          - Terraform: how-to/terraform.md
          - Python: how-to/python.md
          - pytest: how-to/testing.md
  - Reference:
      - Glossary: glossary.md
      - The agent:
          - Settings: reference/settings.md
          - Commands: reference/commands.md
          - Services and checks: reference/services.md
          - Config entries: reference/config-entries.md
          - API gateway: reference/api-gateway.md
          - Routes of API gateways: reference/gateway-routes.md
          - Routes between sites: reference/routes-between-sites.md
          - What proxies change: reference/proxied-traffic.md
          - How rules read a request: reference/request-matching.md
          - Certificates by ACME: reference/acme.md
          - Envoy extensions: reference/envoy-extensions.md
          - ACL rules: reference/acl-rules.md
          - Auth methods: reference/auth-methods.md
          - Metrics: reference/metrics.md
          - Causes: reference/causes.md
          - Requests of a branch: reference/branch-requests.md
          - Ports, files and limits: reference/ports-files-limits.md
          - Platforms: reference/platforms.md
      - HTTP API:
          - Conventions and all routes: reference/http-api.md
          - ACLs: reference/http-acl.md
          - Agent: reference/http-agent.md
          - Catalog and health: reference/http-catalog.md
          - Federation: reference/http-federation.md
          - Keys and sessions: reference/http-kv.md
          - Service mesh: reference/http-mesh.md
          - Cluster peering: reference/http-peering.md
          - Operators: reference/http-operator.md
          - Overviews: reference/http-overviews.md
      - Diagnostics:
          - Matrix and path test: reference/federation-api.md
          - Queries about all datacenters: reference/all-datacenters.md
      - Beside Consul:
          - Compatibility: reference/compatibility.md
          - Differences: reference/divergence.md
      - The project:
          - Known limits: reference/known-limits.md
          - Tests of the last release: reference/release-check.md
          - Changelog: changelog.md
          - Security policy: security-policy.md
  - Explanation:
      - Overview: overview.md
      - Security model: explanation/security-model.md
      - Simulated federations: explanation/simulation.md
      - How deployments and failures affect calls: explanation/calls.md
      - Performance: explanation/performance.md
      - Architecture: architecture.md
      - Design:
          - Consensus and disks: design/consensus.md
          - Gossip: design/gossip.md
          - RPC and the interfaces: design/rpc.md
          - Reads, caches and scheduling: design/reads.md
          - Replication: design/replication.md
          - The membership record: design/membership-record.md
          - Certificates: design/certificates.md
          - Branches: design/branches.md
          - Relays, links and tunnels: design/tunnels.md
          - Envoy and open connections: design/envoy.md
          - The shared Envoy: design/shared-envoy.md
          - Timeouts, failover and HTTP: design/calls.md
          - The edge: design/edge.md
          - Cluster peering: design/peering.md
          - Machines: design/machines.md
          - The diagnosis: design/diagnosis.md
          - Compatibility: design/compatibility.md
      - Contributing: contributing.md
