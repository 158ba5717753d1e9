# Preview the documentation with `mkdocs serve`. CI runs `mkdocs build --strict`.
site_name: raftlog
site_description: A Raft-replicated command log for Django
docs_dir: docs
exclude_docs: pypi.md
strict: true
theme:
  name: mkdocs
  color_mode: auto
  user_color_mode_toggle: true
# Mermaid draws each `mermaid` code block in the reader's browser. The theme highlights the other blocks.
markdown_extensions:
  - pymdownx.highlight:
      use_pygments: false
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_div_format
extra_javascript:
  - https://cdn.jsdelivr.net/npm/mermaid@11.12.0/dist/mermaid.min.js
extra_css:
  - diagrams.css
plugins:
  - search
nav:
  - Home: index.md
  - Getting started:
      - Add replicated state to a project: tutorial-state.md
      - Is raftlog for you?: is-it-for-you.md
      - Raft in a minute: raft.md
      - A site on three nodes: tutorial.md
      - A ticket service: tutorial-shop.md
      - Compatibility and limits: compatibility.md
  - How-to guides:
      - Packaged applications: howto/packaged-applications.md
      - Transactions: howto/transactions.md
      - Large tables: howto/large-tables.md
      - Commands: howto/commands.md
      - Mail and webhooks: howto/effects.md
      - Scheduled commands: howto/scheduling.md
      - Command middleware: howto/command-middleware.md
      - Actors and history: howto/history.md
      - Idempotency: howto/exactly-once.md
      - Reads: howto/reads.md
      - Change feed: howto/changes.md
      - Replicating some models: howto/routing.md
      - howto/pooling.md
      - howto/postgresql-maintenance.md
      - Multiple regions: howto/wide-area.md
      - Uploaded files: howto/files.md
      - Wagtail: howto/wagtail.md
      - Testing: howto/testing.md
      - Monitoring: howto/watching.md
      - Slow requests: howto/slow-requests.md
      - PostgreSQL setup: howto/postgresql.md
      - Deployment: howto/deploy.md
      - Kubernetes and Compose: howto/containers.md
      - Workers and jobs: howto/temporary-learners.md
      - Load balancers: howto/load-balancer.md
      - Operations:
          - operations/index.md
          - operations/setup.md
          - operations/nodes.md
          - operations/members.md
          - operations/upgrades.md
          - operations/backups.md
          - operations/disk-space.md
          - operations/security.md
          - operations/troubleshooting.md
          - operations/recovery.md
          - operations/restore.md
          - operations/replicas.md
  - Contrib apps:
      - Overview and recipes: howto/contrib.md
      - Locks: howto/locks.md
      - Singletons: howto/singleton.md
      - Gapless numbers: howto/sequences.md
  - Reference:
      - Python API: reference/api.md
      - Settings: reference/settings.md
      - Management commands: reference/management.md
      - Errors: reference/exceptions.md
      - Metrics, probes, signals: reference/metrics.md
      - Logs: reference/logs.md
      - Checks: reference/checks.md
      - reference/commands.md
      - reference/scheduling.md
      - reference/reads.md
      - reference/locks.md
      - Isolation: reference/isolation.md
      - Tested packages: reference/packages.md
      - API stability: reference/stability.md
      - Glossary: glossary.md
  - Explanation:
      - Safety: safety.md
      - Performance: performance.md
      - Architecture: internals/architecture.md
      - Raft: internals/raft.md
      - Commands: internals/commands.md
      - Reads: internals/reads.md
      - Storage: internals/storage.md
      - SQLite: internals/sqlite.md
      - PostgreSQL: internals/postgresql.md
      - Threads: internals/threads.md
      - Fingerprints: internals/fingerprints.md
      - Design decisions: decisions.md
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
