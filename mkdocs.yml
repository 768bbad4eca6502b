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
not_in_nav: /adr/0*.md

hooks:
  - scripts/site_hooks.py

plugins:
  - search:
      separator: '[\s\-,:=()"/]+|\.(?!\d)' # Finds the parts of settings, metrics and paths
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
      - Two datacenters on one machine: getting-started.md
      - Install for production: install.md
      - Connect services: mesh.md
  - How-to guides:
      - Operate:
          - Everyday operation: operating.md
          - Schedule and restore snapshots: snapshots.md
          - Use the console: console.md
          - See the traffic between services: traffic.md
          - Migrate from Consul: migrating.md
      - Runbooks:
          - Lost quorum: runbooks/lost-quorum.md
          - Lost primary: runbooks/lost-primary.md
          - Expired certificates: runbooks/expired-certificates.md
          - Full disk: runbooks/full-disk.md
          - A server does not start: runbooks/damaged-data.md
      - Federate:
          - Add and remove datacenters: federation.md
          - Invite machines: invitations.md
          - Change the primary: changing-the-primary.md
      - Secure:
          - Keep an audit log: audit-log.md
          - Use your own CA: own-ca.md
          - Run it in containers: containers.md
          - Log in with JWTs: logins.md
          - Join clients with a JWT: auto-config.md
      - Run the mesh:
          - Route calls: routing.md
          - Configure proxies: proxy-settings.md
          - Use the transparent proxy: transparent-proxy.md
          - Find out why a call fails: mesh-why.md
      - Integrate:
          - Nomad: nomad.md
          - Vault: vault.md
          - Terraform: terraform.md
          - pytest: testing.md
  - Reference:
      - The agent:
          - Settings: reference/settings.md
          - Commands: reference/commands.md
          - Services and checks: reference/services.md
          - Config entries: reference/config-entries.md
          - ACL rules: reference/acl-rules.md
          - Metrics: reference/metrics.md
          - Ports, files and limits: reference.md
      - HTTP API:
          - Conventions and all routes: reference/http-api.md
          - ACLs: reference/http-acl.md
          - Agent: reference/http-agent.md
          - Catalog and health: reference/http-catalog.md
          - Federation: reference/http-federation.md
          - Keys and sessions: reference/http-kv.md
          - Service mesh: reference/http-mesh.md
          - Operators: reference/http-operator.md
          - Overviews: reference/http-overviews.md
      - Diagnostics:
          - Matrix and path test: federation-api.md
          - Queries about all datacenters: all-datacenters.md
      - Beside Consul:
          - Compatibility: compatibility.md
          - Differences: divergence.md
      - The project:
          - Changelog: changelog.md
          - Security policy: security-policy.md
  - Explanation:
      - Overview: overview.md
      - Security model: security-model.md
      - Performance: performance.md
      - Architecture: architecture.md
      - Decisions: adr/index.md
      - Contributing: contributing.md
