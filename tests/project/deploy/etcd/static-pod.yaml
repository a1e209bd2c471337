# The static pod that kubeadm's documentation describes for a stacked etcd member: its flags, probes and mounts.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  labels: {component: etcd, tier: control-plane}
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  containers:
    - name: etcd
      image: registry.example.org/etcd:3.5
      command:
        - etcd
        - --advertise-client-urls=https://10.0.0.1:2379
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --client-cert-auth=true
        - --data-dir=/var/lib/etcd
        - --experimental-initial-corrupt-check=true
        - --experimental-watch-progress-notify-interval=5s
        - --feature-gates=LeaseCheckpoint=true
        - --initial-advertise-peer-urls=https://10.0.0.1:2380
        - --initial-cluster=control-1=https://10.0.0.1:2380
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --listen-peer-urls=https://10.0.0.1:2380
        - --name=control-1
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-client-cert-auth=true
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --snapshot-count=10000
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
      startupProbe: {httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}}
      livenessProbe: {httpGet: {host: 127.0.0.1, path: "/health?exclude=NOSPACE&serializable=true", port: 2381, scheme: HTTP}}
      readinessProbe: {httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}}
      volumeMounts:
        - {mountPath: /var/lib/etcd, name: data}
        - {mountPath: /etc/kubernetes/pki/etcd, name: certificates}
  volumes:
    - {name: certificates, hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}}
    - {name: data, hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}}
