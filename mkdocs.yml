# Preview the documentation with `zensical serve`. CI runs `zensical build --strict`.
site_name: raftlog
site_description: A Raft-replicated command log for Django
docs_dir: docs
exclude_docs: pypi.md
strict: true
theme:
  font: false  # use the system's fonts instead of loading Google's
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme)"
      toggle:
        icon: material/brightness-auto
        name: Switch to light mode
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle:
        icon: material/brightness-7
        name: Switch to dark mode
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle:
        icon: material/brightness-4
        name: Follow the system's setting
markdown_extensions:
  - toc:
      permalink: true
  - pymdownx.highlight
  # The theme loads Mermaid, which draws each `mermaid` code block in the reader's browser.
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
plugins:
  - search
# The groups are those of docs/index.md.
nav:
  - Home: index.md
  - Getting started:
      - Add replicated state to a project: tutorial-state.md
      - Is raftlog for you?: is-it-for-you.md
      - Raft in a minute: raft.md
      - A site on three nodes: tutorial.md
      - A ticket service: tutorial-shop.md
      - Packaged applications: howto/packaged-applications.md
      - Compatibility and limits: compatibility.md
  - Writing your application:
      - Transactions: howto/transactions.md
      - Large tables: howto/large-tables.md
      - Commands:
          - Writing commands: howto/commands.md
          - Mail and webhooks: howto/effects.md
          - Scheduled commands: howto/scheduling.md
          - Command middleware: howto/command-middleware.md
          - Actors and history: howto/history.md
      - Reads: howto/reads.md
      - Idempotency: howto/exactly-once.md
      - Change feed: howto/changes.md
      - Contrib apps:
          - Overview and recipes: howto/contrib.md
          - Locks: howto/locks.md
          - Singletons: howto/singleton.md
          - Gapless numbers: howto/sequences.md
      - Replicating some models: howto/routing.md
      - Uploaded files: howto/files.md
      - Wagtail: howto/wagtail.md
      - Testing: howto/testing.md
  - Running in production:
      - PostgreSQL:
          - Setup: howto/postgresql.md
          - Connection pools: howto/pooling.md
          - pg_partman, pg_repack and pg_cron: howto/postgresql-maintenance.md
      - Deployment: howto/deploy.md
      - Kubernetes and Compose: howto/containers.md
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
      - Workers and jobs: howto/temporary-learners.md
      - Monitoring: howto/watching.md
      - Slow requests: howto/slow-requests.md
      - Load balancers: howto/load-balancer.md
      - Multiple regions: howto/wide-area.md
  - Reference:
      - Python API: reference/api.md
      - Settings: reference/settings.md
      - Management commands: reference/management.md
      - Exceptions: reference/exceptions.md
      - System checks: reference/checks.md
      - In detail:
          - Commands: reference/commands.md
          - Scheduled commands: reference/scheduling.md
          - Reads: reference/reads.md
          - Locks: reference/locks.md
      - Metrics, probes and signals: reference/metrics.md
      - Logs: reference/logs.md
      - API stability: reference/stability.md
      - What raftlog patches: reference/patches.md
      - Isolation: reference/isolation.md
      - Tested packages: reference/packages.md
      - Glossary: glossary.md
  - How it works:
      - Safety: safety.md
      - Performance: performance.md
      - Design decisions: decisions.md
      - Architecture: internals/architecture.md
      - Design:
          - Raft: internals/raft.md
          - Commands: internals/commands.md
          - Reads: internals/reads.md
          - Storage: internals/storage.md
          - SQLite: internals/sqlite.md
          - PostgreSQL: internals/postgresql.md
      - Threads: internals/threads.md
      - Fingerprints: internals/fingerprints.md
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
