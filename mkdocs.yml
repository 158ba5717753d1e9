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
nav:
  - Home: index.md
  - Before you begin:
      - Is raftlog for you?: is-it-for-you.md
      - Limits: limits.md
      - Compatibility: compatibility.md
      - Raft in a minute: raft.md
  - "Start: your own models":
      - Tutorial: tutorial-state.md
      - Rules for two databases: howto/routing.md
  - "Start: the whole database":
      - Tutorial: tutorial.md
  - Write your code:
      - A command or the ORM?: howto/choosing.md
      - Commands: howto/commands.md
      - The ORM and transactions: howto/transactions.md
      - Tests: howto/testing.md
  - Go to production:
      - Deployment: howto/deploy.md
      - If you use PostgreSQL: howto/postgresql.md
      - If you have data already: operations/setup.md
      - Releases: operations/upgrades.md
      - Backups: operations/backups.md
      - Checklist: operations/checklist.md
  - "Advanced: commands":
      - Scheduled and periodic calls: howto/scheduling.md
      - Mail and webhooks: howto/effects.md
      - Idempotency: howto/exactly-once.md
      - Many calls at once: howto/batching.md
      - Secrets in calls: howto/secrets.md
      - Actors and history: howto/history.md
      - Command middleware: howto/command-middleware.md
      - Locks and singletons: howto/locks.md
  - "Advanced: two databases":
      - Transactions beside default: howto/routing-transactions.md
      - Migrations beside default: howto/routing-migrations.md
      - Moving a model: howto/moving.md
      - Trying a package first: howto/routing-packages.md
      - Outages of default: howto/routing-outages.md
      - Replicating logins: howto/logins.md
  - "Advanced: models and queries":
      - Reads: howto/reads.md
      - Large tables: howto/large-tables.md
      - Uploaded files: howto/files.md
      - Change feed: howto/changes.md
      - Packaged applications: howto/packaged-applications.md
      - Recipes for other packages: howto/recipes.md
  - "Advanced: deployment":
      - Kubernetes and Compose: howto/containers.md
      - Load balancers: howto/load-balancers.md
      - operations/releases.md
      - operations/nodes.md
      - operations/security.md
      - Workers and jobs: howto/temporary-learners.md
      - Multiple regions: howto/wide-area.md
  - "Advanced: operations":
      - The admin: howto/admin.md
      - Monitoring: howto/monitoring.md
      - Change the membership: operations/members.md
      - operations/troubleshooting.md
      - operations/recovery.md
      - operations/restore.md
      - operations/snapshots.md
      - Copy or move the database: operations/copies.md
      - operations/disk-space.md
      - operations/upgrade-postgresql.md
  - Reference:
      - Python API: reference/api.md
      - Settings: reference/settings.md
      - Management commands: reference/management.md
      - Exceptions: reference/exceptions.md
      - System checks: reference/checks.md
      - Commands in detail: reference/commands.md
      - Metrics, probes and signals: reference/metrics.md
      - Logs: reference/logs.md
      - Isolation: reference/isolation.md
      - Tested packages: reference/packages.md
      - API stability: reference/stability.md
      - What raftlog patches: reference/patches.md
      - Glossary: glossary.md
  - "Advanced: how it works":
      - Safety: safety.md
      - Performance: performance.md
      - Design decisions: decisions.md
      - Architecture: internals/architecture.md
      - Design:
          - Raft: internals/raft.md
          - Commands: internals/commands.md
          - Reads: internals/reads.md
          - Storage: internals/storage.md
          - Releases: internals/releases.md
          - SQLite: internals/sqlite.md
          - PostgreSQL: internals/postgresql.md
      - Threads: internals/threads.md
      - Fingerprints: internals/fingerprints.md
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
