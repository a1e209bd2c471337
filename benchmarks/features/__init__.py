"""The part `features`: times each feature of the store through each interface, at two sizes, beside a peer.

    catalog         the features with their sizes, and the interfaces with their peers
    trial           one run of a case: its data, its stopwatch and its checks
    api_cases       gRPC and the gateway, over `connections`
    client_cases    `Client` and `BlockingClient`
    cli_cases       raftkv's command line, etcdctl and etcdutl
    kazoo_cases     the recipes that etcd lacks, on ZooKeeper
    run             the rounds
    report          figures -> tables, sorted by ratio

A case is one feature through one interface: a function that prepares, works inside `Trial.timed`, and checks the result.
To add a feature, add it to the catalog, and a case to each interface that has it.
"""
