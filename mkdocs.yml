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
  /internals/mutants.md
nav:
  - Home: index.md
  - Start:
      - Tutorial: start/tutorial.md
      - Concepts: start/concepts.md
      - Installation: start/install.md
  - Training:
      - PyTorch: training/torch.md
      - Embedded members: training/embedded.md
      - Trainer and Lightning: training/frameworks.md
      - A custom training loop: training/custom-loop.md
      - Rehearsals: training/rehearse.md
      - Schedulers: training/schedulers.md
      - torchft: training/torchft.md
      - JAX: training/jax.md
      - Training loops: training/training.md
      - Rendezvous: training/rendezvous.md
      - A launcher of your own: training/launchers.md
  - Applications:
      - Python client: applications/client.md
      - Watches: applications/watches.md
      - Leader election, locks and leases: applications/leader-election.md
      - Queues, barriers and discovery: applications/recipes.md
      - Containers and proxies: applications/containers.md
      - Members in your program: applications/own-members.md
      - Testing: applications/testing.md
      - Command line: applications/cli.md
  - Operations:
      - Production: operations/production.md
      - Configuration: operations/configuration.md
      - Deployment: operations/deployment.md
      - Kubernetes on raftkv: operations/kubernetes.md
      - Backup and members: operations/operations.md
      - Monitoring: operations/monitoring.md
      - Tracing: operations/tracing.md
      - Dashboard: operations/dashboard.md
      - Troubleshooting: operations/troubleshooting.md
      - Failures: operations/failures.md
      - Game days: operations/game-days.md
      - Security: operations/security.md
      - Users and roles: operations/auth.md
      - Quotas: operations/quotas.md
      - Migration from etcd: operations/migration.md
  - Reference:
      - Commands: reference/cli.md
      - Python API: reference/python.md
      - gRPC services: reference/services.md
      - gRPC clients: reference/grpc.md
      - HTTP and JSON: reference/gateway.md
      - Undeclared work: reference/undeclared-work.md
      - Compatibility with etcd: reference/compatibility.md
      - Consistency: reference/consistency.md
      - Limits: reference/limits.md
      - Job options: reference/job-options.md
      - Rules of jobs: reference/jobs.md
      - Agents and their store: reference/agents.md
      - Rules of embedded members: reference/embedded-runs.md
      - Resuming: reference/resuming.md
      - Benchmarks of the store: reference/benchmarks.md
      - Benchmarks of training: reference/training-benchmarks.md
  - Internals:
      - Architecture: architecture.md
      - Raft: internals/raft.md
      - Chaos tests: internals/chaos.md
      - Simulator: internals/simulator.md
      - Generated programs: internals/generated-programs.md
      - Checking histories: internals/checking.md
      - Changelog: changelog.md
