# The documentation as a site: `mkdocs serve`, `mkdocs build --strict` (which CI does).
site_name: raftlog
site_description: Raft, inside Django
docs_dir: docs
strict: true
theme:
  name: mkdocs
  color_mode: auto
  user_color_mode_toggle: true
nav:
  - Home: index.md
  - Learn:
      - Raft in a minute: raft.md
      - A site on three nodes: tutorial.md
      - A small shop with batteries: tutorial-shop.md
  - How to:
      - Transactions: howto/transactions.md
      - Commands: howto/commands.md
      - Exactly once: howto/exactly-once.md
      - Reads: howto/reads.md
      - Follow what changes: howto/changes.md
      - Only some models: howto/routing.md
      - Far apart: howto/wide-area.md
      - Uploaded files: howto/files.md
      - Wagtail, and search in SQLite: howto/wagtail.md
      - Test your project: howto/testing.md
      - Watch and steer: howto/watching.md
      - Behind a load balancer: howto/load-balancer.md
      - Operations: operations.md
  - Batteries:
      - All of them: howto/contrib.md
      - Locks: howto/locks.md
      - Leader: howto/leader.md
      - Sequences: howto/sequences.md
  - Reference:
      - Settings: reference/settings.md
      - Management commands: reference/management.md
      - Errors: reference/exceptions.md
      - Metrics, probes, signals: reference/metrics.md
      - Logs: reference/logs.md
      - Checks: reference/checks.md
      - Isolation: reference/isolation.md
      - Packages that are tried: reference/packages.md
      - Glossary: glossary.md
  - Explanation:
      - Safety: safety.md
      - Performance: performance.md
      - Architecture: internals/architecture.md
      - Rules: internals/rules.md
      - Life of a command: internals/life-of-a-command.md
      - Threads: internals/threads.md
      - Snapshots: internals/snapshots.md
      - Fingerprints: internals/fingerprints.md
      - Decisions: decisions.md
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
