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
  - Start:
      - Overview: overview.md
      - Concepts and terms: concepts.md
      - "Quick start: two datacenters on one machine": tutorials/getting-started.md
      - Install and uninstall: tutorials/install.md
      - Set it up by hand: how-to/manual-setup.md
      - Run shops from one desk: tutorials/shops.md
      - Work as a team: tutorials/team.md
      - The third month: tutorials/third-month.md
  - Sites:
      - Add a site: how-to/add-a-site.md
      - Run a branch: how-to/branches.md
      - Share data and policy: how-to/shared-data.md
      - Peer with another owner's cluster: how-to/peering.md
  - Services:
      - Services and devices: how-to/services.md
      - Intentions and routing: how-to/routing.md
      - Proxies: how-to/proxies.md
      - Publish a web site: how-to/publish.md
  - Operate:
      - Look after machines: how-to/machines.md
      - People and tokens: how-to/people.md
      - Take access away: how-to/take-access-away.md
      - Certificates and keys: how-to/certificates.md
      - Monitor and alert: how-to/monitoring.md
      - Back up and restore: how-to/snapshots.md
      - Upgrade and downgrade: how-to/upgrading.md
      - Troubleshoot: how-to/troubleshoot.md
      - Runbooks:
          - Lost quorum: how-to/runbooks/lost-quorum.md
          - Lost primary: how-to/runbooks/lost-primary.md
          - Lost datacenter: how-to/runbooks/lost-datacenter.md
          - Lost management token: how-to/runbooks/lost-token.md
          - A machine was copied: how-to/runbooks/copied-machine.md
          - Expired certificates: how-to/runbooks/expired-certificates.md
          - A peering does not work: how-to/runbooks/broken-peering.md
          - Full disk: how-to/runbooks/full-disk.md
          - The states of servers differ: how-to/runbooks/replicas-differ.md
          - A server does not start: how-to/runbooks/damaged-data.md
  - Integrate:
      - Migrate from Consul: how-to/migrating.md
      - Run it on Kubernetes: how-to/kubernetes.md
      - Use Nomad, Vault and Terraform: how-to/integrations.md
      - Use it from Python: how-to/python.md
  - Reference:
      - The agent:
          - Commands: reference/commands.md
          - Settings: reference/settings.md
          - Services and checks: reference/services.md
          - Config entries: reference/config-entries.md
          - ACL rules: reference/acl-rules.md
          - Calls through proxies: reference/proxied-traffic.md
          - The API gateway: reference/api-gateway.md
          - Diagnostics for scripts: reference/diagnostics.md
          - Causes: reference/causes.md
          - Metrics: reference/metrics.md
          - Requests of a branch: reference/branch-requests.md
          - Ports, files and limits: reference/ports-files-limits.md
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
      - The project:
          - Known limits: reference/known-limits.md
          - Differences from Consul: reference/divergence.md
          - Security model: explanation/security-model.md
          - Performance: explanation/performance.md
          - Changelog: changelog.md
          - Security policy: security-policy.md
  - Develop:
      - Contributing: contributing.md
      - Architecture: architecture.md
      - How to add: how-to-add.md
      - Testing: testing.md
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
          - Calls and the edge: design/calls.md
          - The SSH entrance: design/entrance.md
          - Cluster peering: design/peering.md
          - The diagnosis: design/diagnosis.md
          - Compatibility: design/compatibility.md
