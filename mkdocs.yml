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
  - search:
      # Search terms match as prefixes, so the "to" of a question would find every "torchrun".
      separator: '[\s\-/?!,]+|\.(?!\S)|\b(?:[Aa]|an|and|be|by|can|do|for|from|[Hh]ow|I|if|in|[Ii]s|it|of|on|that|the|there|to|with)\b'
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
extra_javascript: [search.js]
validation:
  links: {not_found: warn, anchors: warn, unrecognized_links: warn}
  omitted_files: warn
not_in_nav: |
  /internals/mutants.md
  /benchmarks/results/store.md
  /benchmarks/results/training.md
nav:
  - Home: index.md
  - Start:
      - Installation: start/install.md
      - Getting started tutorial: start/tutorial.md
      - Concepts and glossary: start/concepts.md
  - Distributed training:
      - Fault-tolerant PyTorch training with torchrun: training/torchrun.md
      - Try raftkv on an unchanged launch script: training/adopt.md
      - Migrate from the c10d or static rendezvous backend: training/from-c10d.md
      - Train without a separate cluster: training/embedded.md
      - Multi-node training on Slurm: training/slurm.md
      - Distributed training on Kubernetes and Kubeflow: training/kubernetes.md
      - Accelerate, submitit and other launchers: training/launchers.md
      - Fault-tolerant multi-host JAX: training/jax.md
      - A highly available torchft lighthouse: training/torchft.md
  - Checkpoints and recovery:
      - "Preemption: save a checkpoint on SIGTERM": training/schedulers.md
      - Fault tolerance for the Hugging Face Trainer: training/frameworks.md
      - Resume PyTorch Lightning mid-epoch: training/lightning.md
      - Checkpoint and resume a custom training loop: training/custom-loop.md
      - Choose checkpoint storage: training/checkpoint-storage.md
      - "Elastic training: scale up and down": training/sizes.md
      - Restart workers faster by preloading imports: training/restart-faster.md
      - Recover from worker failure without rollback: training/survivors.md
      - Test that training resumes correctly: training/rehearse.md
      - Test CUDA and NCCL support on your GPUs: training/gpus.md
  - Debug a job:
      - Find the root cause of a crash or hang: training/jobs.md
      - Alert on failed and hung jobs: training/alerts.md
      - Find the straggler in a slow training job: training/slow-jobs.md
      - Exclude bad nodes and run health checks: training/bad-nodes.md
      - Troubleshooting torchrun errors and training jobs: training/troubleshooting-jobs.md
  - Applications:
      - "Python client: asyncio and blocking": applications/client.md
      - Leader election in Python: applications/leader-election.md
      - Run a scheduled job in only one worker: applications/periodic-jobs.md
      - Distributed locks and fencing tokens: applications/locks.md
      - Watch keys for changes and cache them: applications/watches.md
      - "Leases: key TTL, expiry and keep-alive": applications/leases.md
      - Distributed queues, barriers and service discovery: applications/recipes.md
      - Build a task scheduler with GPU slots: applications/task-scheduler.md
      - Command-line client (etcdctl compatible): applications/cli.md
      - Clients in Docker and behind load balancers: applications/containers.md
      - Embed a cluster in a Python program: training/embed-in-a-program.md
      - Test your application with pytest: applications/testing.md
      - Test your own system for linearizability: applications/linearizability.md
  - Operations:
      - Set up a production cluster: operations/production.md
      - Deploy a cluster with systemd or Docker: operations/deployment.md
      - Deploy on Kubernetes with Helm: operations/helm.md
      - Run a cluster across zones or regions: operations/multi-region.md
      - TLS, mutual TLS and certificate rotation: operations/security.md
      - Authentication, users and roles (RBAC): operations/users.md
      - Rotate a password without losing locks: operations/rotate-password.md
      - "Multi-tenancy: share a cluster between teams": operations/teams.md
      - Per-tenant quotas and rate limits: operations/quotas.md
      - Monitoring with Prometheus and Grafana: operations/monitoring.md
      - Snapshot backup and restore: operations/backups.md
      - Export, copy and roll back keys: operations/export-and-import.md
      - Compaction, defrag and database size: operations/compaction.md
      - Rolling upgrade without downtime: operations/upgrades.md
      - Adding and removing cluster members: operations/members.md
      - Chaos-test your own cluster (game day): operations/game-days.md
  - Repair a cluster:
      - Runbooks for outages and maintenance: operations/runbooks.md
      - Troubleshooting cluster and client errors: operations/troubleshooting.md
      - Replace a failed member: operations/replace-member.md
      - Disaster recovery after quorum loss: operations/quorum-loss.md
      - Recover from data corruption or lost files: operations/damaged-data.md
      - Diagnose slow requests and high latency: operations/slow-requests.md
      - Find who changed a key: operations/who-changed-a-key.md
  - Replace etcd:
      - Migrate from etcd to raftkv: operations/replacing-etcd.md
      - Run Dynamo, Mooncake and other etcd software: operations/software.md
      - Use raftkv as external etcd for Kubernetes: operations/kube-apiserver.md
  - Training reference:
      - Job options (--rdzv-conf): reference/job-options.md
      - Job lifecycle, restarts and timeouts: reference/job-rules.md
      - Reruns, exit codes and reusing a rendezvous id: reference/runs.md
      - When workers are stopped: reference/stopping.md
      - Adopted launches (RAFTKV_ADOPT): reference/adoption.md
      - Root cause analysis of failures and hangs: reference/diagnosis.md
      - Resuming training from a checkpoint: reference/resuming.md
      - Checkpoint state and reproducibility: reference/restored-state.md
      - Checkpoint saving and recovery: reference/checkpoints.md
      - "Elastic training: changing the world size": reference/resizing.md
      - PyTorch Lightning resume behaviour: reference/lightning-rules.md
      - State transfer from surviving workers: reference/survivor-rules.md
      - GPU memory use and NCCL failure handling: reference/gpu-rules.md
      - Embedded member lifecycle and recovery: reference/embedded-members.md
      - Rehearsal checks and sandbox: reference/rehearsals.md
      - Training job API and TCPStore: reference/job-api.md
      - JAX configuration and failure handling: reference/jax-rules.md
      - torchft lighthouse reference: reference/lighthouse.md
      - "Training benchmarks: goodput and scalability": reference/training-benchmarks.md
  - Application reference:
      - Distributed lock, election and lease semantics: reference/holds.md
      - Python client timeouts, retries and failover: reference/client-rules.md
      - Queue, service discovery and cache semantics: reference/recipe-rules.md
      - CLI behaviour and exit codes: reference/cli-rules.md
      - "Inspecting keys: history, find and du": reference/inspecting-keys.md
      - Export format and import rules: reference/export-format.md
      - HTTP JSON API and health endpoints: reference/gateway.md
      - Commands: reference/cli.md
      - Python API: reference/python.md
      - gRPC services: reference/services.md
  - Cluster reference:
      - Consistency guarantees and limits: reference/guarantees-and-limits.md
      - Server flags and environment variables: reference/configuration.md
      - Cluster bootstrap, membership and data: reference/member-rules.md
      - RBAC permissions, auth tokens and quotas: reference/permissions.md
      - Prometheus metrics and dashboard: reference/metrics.md
      - Audit log and connected clients: reference/audit.md
      - etcd compatibility and differences: reference/etcd-differences.md
      - "Store benchmarks: throughput and latency": reference/benchmarks.md
  - Internals:
      - Chaos testing and fault injection: internals/chaos.md
      - Check a Jepsen history for linearizability: internals/histories.md
      - Jepsen history formats: reference/history-formats.md
      - Deterministic simulation testing: internals/simulator.md
      - Debug a failed simulator seed: internals/failed-seeds.md
      - Architecture: architecture.md
      - Raft consensus and log replication: internals/consensus.md
      - "Storage engine: RocksDB, WAL and snapshots": internals/storage.md
      - "State machine: MVCC, leases and watches": internals/state-machine.md
      - "Server transport: gRPC and HTTP/2": internals/transport.md
      - Training layer design: internals/training.md
      - Client and CLI design: internals/client-design.md
      - Compiled build with mypyc: internals/compiled-build.md
      - Test layers: internals/test-layers.md
      - Changelog: changelog.md
