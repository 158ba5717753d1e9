# Preview the documentation with `mkdocs serve`. CI runs `mkdocs build --strict`.
site_name: raftlog
site_description: A Raft-replicated command log for Django
docs_dir: docs
strict: true
theme:
  name: mkdocs
  color_mode: auto
  user_color_mode_toggle: true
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
      - Load balancers: howto/load-balancer.md
      - Operations: operations.md
  - Contrib apps:
      - Overview and recipes: howto/contrib.md
      - Locks: howto/locks.md
      - Leader election: howto/leader.md
      - Gapless numbers: howto/sequences.md
  - Reference:
      - Python API: reference/api.md
      - Settings: reference/settings.md
      - Management commands: reference/management.md
      - Errors: reference/exceptions.md
      - Metrics, probes, signals: reference/metrics.md
      - Logs: reference/logs.md
      - Checks: reference/checks.md
      - Isolation: reference/isolation.md
      - Tested packages: reference/packages.md
      - Glossary: glossary.md
  - Explanation:
      - Safety: safety.md
      - Performance: performance.md
      - Architecture: internals/architecture.md
      - Rules: internals/rules.md
      - Life of a transaction: internals/life-of-a-transaction.md
      - Life of a command: internals/life-of-a-command.md
      - Threads: internals/threads.md
      - Snapshots: internals/snapshots.md
      - Fingerprints: internals/fingerprints.md
      - Design decisions: decisions.md
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
