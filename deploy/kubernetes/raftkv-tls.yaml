# A new cluster of three members: kubectl apply -f deploy/kubernetes/raftkv-tls.yaml
# For the namespace `default`, with the Secrets raftkv-tls and raftkv-root of docs/operations/helm.md.
# Rendered from deploy/helm/raftkv by `make manifests`; change the chart, not this file.
---
# Source: raftkv/templates/disruption-budget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
  namespace: "default"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}

---
# Source: raftkv/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  namespace: "default"
  labels: {app.kubernetes.io/name: raftkv}
spec:
  # For clients: routes only to members that can serve linearizable reads.
  selector: {app.kubernetes.io/name: raftkv}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Source: raftkv/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
  namespace: "default"
  labels: {app.kubernetes.io/name: raftkv, app.kubernetes.io/component: peers}
spec:
  # Also resolves members that are not ready, because otherwise they could not form a quorum.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raftkv}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}

---
# Source: raftkv/templates/members.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  namespace: "default"
  labels: {app.kubernetes.io/name: raftkv}
spec:
  serviceName: raftkv-peers
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: raftkv}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raftkv}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      # Otherwise Kubernetes sets variables such as RAFTKV_PORT, which look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # A stop transfers leadership and completes open calls within 5 s, so no preStop hook is needed.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: raftkv}
      containers:
        - name: raftkv
          image: "raftkv:latest"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # A removed member stays out until its pod is created anew, as by a scale-up.
            - name: RAFTKV_INSTANCE_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
            # For `kubectl exec POD -- raftkv ...`.
            - {name: RAFTKV_ENDPOINTS, value: "https://$(POD).raftkv-peers.default.svc:2379"}
            - {name: RAFTKV_CACERT, value: /etc/raftkv/ca.crt}
            - {name: RAFTKV_CERT, value: /etc/raftkv/tls.crt}
            - {name: RAFTKV_KEY, value: /etc/raftkv/tls.key}
            # A pod with an empty volume needs this user to replace its old member.
            - {name: RAFTKV_USER, value: root}
            - name: RAFTKV_PASSWORD
              valueFrom:
                secretKeyRef: {name: "raftkv-root", key: password}
          command:
            - raftkv
            - serve
            - --name=$(POD)
            - --data-dir=/var/lib/raftkv/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --advertise-client-urls=https://$(POD).raftkv-peers.default.svc:2379
            - --initial-advertise-peer-urls=https://$(POD).raftkv-peers.default.svc:2380
            - --initial-cluster=raftkv-0=https://raftkv-0.raftkv-peers.default.svc:2380,raftkv-1=https://raftkv-1.raftkv-peers.default.svc:2380,raftkv-2=https://raftkv-2.raftkv-peers.default.svc:2380
            # With an empty volume, a pod replaces its old member as soon as the others have a quorum.
            - --initial-cluster-state=auto
            - --auto-compaction-retention=1h
            - --log-format=json
            - --root-password-file=/etc/root/password
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/etc/raftkv/tls.crt
            - --key-file=/etc/raftkv/tls.key
            - --trusted-ca-file=/etc/raftkv/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/raftkv/tls.crt
            - --peer-key-file=/etc/raftkv/tls.key
            - --peer-trusted-ca-file=/etc/raftkv/ca.crt
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: "1"
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: tls, mountPath: /etc/raftkv, readOnly: true}
            - {name: root, mountPath: /etc/root, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: "raftkv-tls", defaultMode: 288} # 0440
        - name: root
          secret: {secretName: "raftkv-root", defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {"tls":"required"}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
