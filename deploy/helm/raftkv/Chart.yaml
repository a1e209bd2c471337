apiVersion: v2
name: raftkv
description: Coordination service for training clusters that speaks the etcd v3 API
type: application
version: 0.10.0
appVersion: 0.10.0
