"""Benchmarks of raftkv beside a real etcd and ZooKeeper on this machine: `python -m benchmarks --help`.

    __main__          chooses and runs the parts
      load            etcdload (Go): runs one workload on a cluster and returns its statistics
      rounds          the workloads, on new clusters of all targets alternately
      single_client   one Go client beside many lists
      python_clients  puts, locks and queues of Python processes (python_client), beside kazoo on zookeeper
      failover        time from the loss of the leader to the next acknowledged write
      old_store       CPU time and memory of requests on large values, many versions and after churn (aged_store)
      large_store     one node with a large store: loading, a snapshot, a compaction, a start
      large_values    puts of 4 KB to 1 MB between compactions, and reads of them after a restart
      features/       each feature through each interface, beside etcd, etcdctl or kazoo
      coordination    events for many watchers, a lock passed between clients, writes while many leases expire
      saturation      latency at fixed request rates
      figures         samples -> medians and ratios, without I/O
      report          figures -> text, results/store.md
      summary         results/store.md -> the main and the lost rows in docs/reference/benchmarks.md
      chart           curves -> SVG

Benchmarks only report; no figure makes them fail.
"""
