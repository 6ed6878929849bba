# The documentation. `make docs` builds it, strictly; nothing is fetched from elsewhere, then or when it is read.
site_name: shampoo_queue
site_description: A distributed work queue on Redis or Valkey for fleets of executors
docs_dir: docs
site_dir: build/site
use_directory_urls: false # so that the built files can be read from a disk

theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.sections
    - navigation.top
    - search.suggest
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      accent: teal
      toggle:
        icon: material/weather-night
        name: Dark
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      accent: teal
      toggle:
        icon: material/weather-sunny
        name: Light

extra:
  generator: false # it would link to another host

plugins:
  - search

markdown_extensions:
  - admonition
  - attr_list
  - md_in_html
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight:
      use_pygments: true
  - pymdownx.inlinehilite
  - pymdownx.superfences

validation:
  nav:
    omitted_files: warn
    not_found: warn
    absolute_links: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

nav:
  - Welcome: index.md
  - Tutorial: tutorial.md
  - How to:
      - Run workers: how-to/workers.md
      - Deliver webhooks: how-to/deliveries.md
      - Serve HTTP, MCP and pages: how-to/serve.md
      - Look inside: how-to/look.md
      - Check and repair: how-to/repair.md
      - Keep it small: how-to/small.md
      - Hold work back, and move a profile: how-to/hold.md
      - Survive full memory: how-to/full-memory.md
      - Choose a durability: how-to/durability.md
      - Deploy and upgrade: how-to/deploy.md
      - Test your own code: how-to/test.md
      - Use redis-cli: redis-cli.md
  - Reference:
      - Commands: reference/commands.md
      - Library: reference/library.md
      - Tools: reference/tools.md
      - Refusals: reference/refusals.md
      - Limits: reference/limits.md
      - Settings: reference/settings.md
      - Events: reference/events.md
      - Reasons and findings: reference/reasons.md
      - HTTP: reference/http.md
      - Metrics: reference/metrics.md
      - Environment: reference/environment.md
      - Keys: reference/keys.md
  - Explanation:
      - Architecture: explanation/architecture.md
      - Guarantees: explanation/guarantees.md
      - What fails, and what then: explanation/failures.md
      - Security: security.md
      - Leases and fences: explanation/leases.md
      - Turns: explanation/turns.md
      - History: explanation/history.md
      - Verification: verification.md
      - Performance: performance.md
      - Scaling: scale.md
