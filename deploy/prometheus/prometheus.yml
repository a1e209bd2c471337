# Dashboards and alerts for etcd select jobs whose name contains "etcd".
scrape_configs:
  - job_name: raftkv-etcd
    scrape_interval: 15s
    # The port of --listen-metrics-urls: with authentication on, the client port hides jobs and quotas.
    static_configs:
      - targets: ["a.example.org:2381", "b.example.org:2381", "c.example.org:2381"]
rule_files:
  - rules.yml
