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
  - pymdownx.highlight: {pygments_lang_class: true}
extra_css: [site.css]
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
  - Run a training:
      - Train with torchrun: training/torchrun.md
      - Switch from c10d: training/from-c10d.md
      - Train without a cluster: training/embedded.md
      - Run a job again: training/run-again.md
      - Run on Slurm: training/slurm.md
      - Run in Kubernetes: training/kubernetes.md
      - Use another launcher: training/launchers.md
      - JAX: training/jax.md
      - torchft's lighthouse: training/torchft.md
  - Lose less work:
      - Stop a job without losing work: training/schedulers.md
      - Hugging Face's Trainer: training/frameworks.md
      - Lightning: training/lightning.md
      - A custom training loop: training/custom-loop.md
      - Grow and shrink a training: training/sizes.md
      - Restart faster: training/restart-faster.md
      - Lose no step at a failure: training/survivors.md
      - Rehearse a training: training/rehearse.md
      - Check raftkv on your GPUs: training/gpus.md
  - When a job goes wrong:
      - When a job fails, waits or hangs: training/jobs.md
      - Learn that a job has failed or hangs: training/alerts.md
      - Find the rank that slows a job down: training/slow-jobs.md
      - Exclude a bad node, and bring it back: training/bad-nodes.md
      - Troubleshooting training jobs: training/troubleshooting-jobs.md
  - Applications:
      - The Python client: applications/client.md
      - Leader election: applications/leader-election.md
      - Run a periodic job in one of several workers: applications/periodic-jobs.md
      - Locks: applications/locks.md
      - Watch and cache keys: applications/watches.md
      - Leases: applications/leases.md
      - Queues, barriers and service discovery: applications/recipes.md
      - Command line: applications/cli.md
      - Containers and proxies: applications/containers.md
      - Run members in your own program: training/embed-in-a-program.md
      - Testing your application: applications/testing.md
  - Operations:
      - From empty machines to production: operations/production.md
      - Run a member as a service: operations/deployment.md
      - Run a cluster in Kubernetes: operations/helm.md
      - Run a cluster across zones or regions: operations/multi-region.md
      - Secure a cluster with TLS: operations/security.md
      - Add users and roles: operations/users.md
      - Let two teams share a cluster: operations/teams.md
      - Limit a tenant with a quota: operations/quotas.md
      - Monitor a cluster: operations/monitoring.md
      - Back up and restore: operations/backups.md
      - Compact the history: operations/compaction.md
      - Upgrade a cluster: operations/upgrades.md
      - Add, remove and move members: operations/members.md
      - A game day on your own cluster: operations/game-days.md
  - When a cluster goes wrong:
      - Runbooks: operations/runbooks.md
      - Troubleshooting: operations/troubleshooting.md
      - Replace a dead member: operations/replace-member.md
      - Recover from the loss of the quorum: operations/quorum-loss.md
      - Recover from damaged data: operations/damaged-data.md
      - Find out why requests are slow: operations/slow-requests.md
  - In place of etcd:
      - Replacing etcd: operations/replacing-etcd.md
      - Software that runs on raftkv: operations/software.md
      - Kubernetes on raftkv: operations/kube-apiserver.md
  - Reference for training:
      - Options of a job: reference/job-options.md
      - Rules of jobs: reference/job-rules.md
      - Runs of a job: reference/runs.md
      - Diagnosis: reference/diagnosis.md
      - Resuming: reference/resuming.md
      - The restored state: reference/restored-state.md
      - Checkpoints: reference/checkpoints.md
      - Resizing: reference/resizing.md
      - Rules for Lightning: reference/lightning-rules.md
      - Rules for survivors: reference/survivor-rules.md
      - Rules for GPUs: reference/gpu-rules.md
      - Embedded members: reference/embedded-members.md
      - Rehearsals: reference/rehearsals.md
      - The API of jobs: reference/job-api.md
      - Rules for JAX: reference/jax-rules.md
      - Rules of the lighthouse: reference/lighthouse.md
      - Benchmarks of training: reference/training-benchmarks.md
  - Reference for applications:
      - Holds and leases: reference/holds.md
      - Rules of the Python client: reference/client-rules.md
      - Rules of the recipes: reference/recipe-rules.md
      - Rules of the command line: reference/cli-rules.md
      - "HTTP: JSON, health and metrics": reference/gateway.md
      - Upgrading from 0.3: reference/undeclared-work.md
      - Commands: reference/cli.md
      - Python API: reference/python.md
      - gRPC services: reference/services.md
  - Reference for clusters:
      - Guarantees and limits: reference/guarantees-and-limits.md
      - Configuration: reference/configuration.md
      - Members and their data: reference/member-rules.md
      - Permissions, tokens and quotas: reference/permissions.md
      - Metrics and live views: reference/metrics.md
      - Differences from etcd: reference/etcd-differences.md
      - Benchmarks of the store: reference/benchmarks.md
  - Internals:
      - Chaos tests: internals/chaos.md
      - Check a history: internals/histories.md
      - Formats of histories: reference/history-formats.md
      - Simulator: internals/simulator.md
      - Find out why a seed failed: internals/failed-seeds.md
      - Architecture: architecture.md
      - Consensus and replication: internals/consensus.md
      - Storage engine: internals/storage.md
      - State machine: internals/state-machine.md
      - Server transport: internals/transport.md
      - Training layer: internals/training.md
      - Client and CLI design: internals/client-design.md
      - Compiled build: internals/compiled-build.md
      - Test layers: internals/test-layers.md
      - Changelog: changelog.md
