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
  /benchmarks/results/store.md
nav:
  - Home: index.md
  - Start:
      - Installation: start/install.md
      - Tutorial: start/tutorial.md
      - Concepts: start/concepts.md
  - Training:
      - torchrun: training/torchrun.md
      - Trainer and Lightning: training/frameworks.md
      - Custom training loop: training/custom-loop.md
      - Jobs and failures: training/jobs.md
      - Embedded members: training/embedded.md
      - Rehearsals: training/rehearse.md
      - Slurm and Kubernetes: training/schedulers.md
      - JAX: training/jax.md
      - torchft: training/torchft.md
  - Applications:
      - Python client: applications/client.md
      - Leader election and locks: applications/leader-election.md
      - Queues and other recipes: applications/recipes.md
      - Command line: applications/cli.md
      - Containers and proxies: applications/containers.md
      - Testing: applications/testing.md
  - Operations:
      - Production: operations/production.md
      - Deployment: operations/deployment.md
      - Runbooks: operations/runbooks.md
      - Security: operations/security.md
      - Monitoring: operations/monitoring.md
      - Replacing etcd: operations/replacing-etcd.md
      - Troubleshooting: operations/troubleshooting.md
      - Game days: operations/game-days.md
  - Reference:
      - Guarantees and limits: reference/guarantees-and-limits.md
      - Configuration: reference/configuration.md
      - Job options: reference/job-options.md
      - Resuming: reference/resuming.md
      - The API of jobs: reference/job-api.md
      - Undeclared work: reference/undeclared-work.md
      - HTTP and JSON: reference/gateway.md
      - Benchmarks of the store: reference/benchmarks.md
      - Benchmarks of training: reference/training-benchmarks.md
      - Commands: reference/cli.md
      - Python API: reference/python.md
      - gRPC services: reference/services.md
  - Internals:
      - Architecture: architecture.md
      - Chaos tests: internals/chaos.md
      - Simulator: internals/simulator.md
      - Changelog: changelog.md
