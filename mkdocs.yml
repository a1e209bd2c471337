site_name: raftkv
site_description: Coordination service for training clusters, with the etcd v3 API
docs_dir: docs
site_dir: build/site
exclude_docs: |
  /hooks.py
  /generate.py
hooks:
  - docs/hooks.py
theme:
  name: material
  font: false # nothing is fetched from elsewhere
  features: [navigation.indexes, navigation.sections, navigation.top, search.suggest, content.code.copy, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: {icon: material/weather-sunny, name: Light}
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_style: google
            inherited_members: true
            show_root_heading: true
            show_root_full_path: false
            show_source: false
            separate_signature: true
            members_order: source
            filters: ["!^_", "!_FIELD_NUMBER$"]
markdown_extensions:
  - admonition
  - tables
  - toc: {permalink: true}
  - pymdownx.superfences
  - pymdownx.highlight
validation:
  links: {not_found: warn, anchors: warn, unrecognized_links: warn}
  omitted_files: warn
not_in_nav: |
  /mutants.md
nav:
  - Home: index.md
  - Start:
      - Tutorial: tutorial.md
      - Concepts: concepts.md
      - Installation: install.md
  - Training:
      - PyTorch: torch.md
      - Embedded members: embedded.md
      - Frameworks: frameworks.md
      - Hugging Face's Trainer: trainer.md
      - Lightning: lightning.md
      - A loop of your own: loops.md
      - Rehearsals: rehearse.md
      - Workers that stay: survivors.md
      - Schedulers: schedulers.md
      - torchft: torchft.md
      - JAX: jax.md
      - Training loops: training.md
      - Rendezvous: rendezvous.md
      - A launcher of your own: launchers.md
  - Applications:
      - Python client: client.md
      - Watches: watches.md
      - Leases: leases.md
      - Leader election: leader-election.md
      - Locks, queues and more: recipes.md
      - Service discovery: discovery.md
      - Fencing tokens: fencing.md
      - Containers and proxies: containers.md
      - Testing: testing.md
      - Command line: cli.md
  - Operations:
      - Production: production.md
      - Configuration: configuration.md
      - Deployment: deployment.md
      - Kubernetes on raftkv: kubernetes.md
      - Backup and members: operations.md
      - Monitoring: monitoring.md
      - Tracing: tracing.md
      - Dashboard: dashboard.md
      - Troubleshooting: troubleshooting.md
      - Failures: failures.md
      - Game days: game-days.md
      - Security: security.md
      - Users and roles: auth.md
      - Quotas: quotas.md
      - Migration from etcd: migration.md
  - Reference:
      - Commands: reference/cli.md
      - Python API: reference/python.md
      - gRPC services: reference/grpc.md
      - gRPC clients: grpc.md
      - HTTP and JSON: gateway.md
      - Compatibility with etcd: compatibility.md
      - Consistency: consistency.md
      - Limits: limits.md
      - Job options: job-options.md
      - Checkpoints: checkpoints.md
      - Verified resumes: verification.md
      - Benchmarks: benchmarks.md
  - Internals:
      - Architecture: architecture.md
      - Raft: raft.md
      - Chaos tests: chaos.md
      - Simulator: simulator.md
      - Generated programs: generated-programs.md
      - Checking histories: checking.md
      - Changelog: changelog.md
