"""Test rigs that tests, planted bugs and benchmarks share.

raft_*                                       Raft cores without I/O: every message, sync and tick is a call
replicas, leases                             replicas under virtual time with in-memory disks and networks
requests                                     requests to a store
server_cluster, raftkv, etcd, calls          real server processes on free ports of 127.0.0.1
store_endpoint                               `raftkv store serve` as a process
"""
