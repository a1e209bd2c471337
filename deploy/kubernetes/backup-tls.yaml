# A verified snapshot every hour; the newest 48 are kept: kubectl apply -f deploy/kubernetes/backup-tls.yaml
# For the namespace `default`, with the Secrets raftkv-tls and raftkv-root of docs/operations/helm.md.
# Rendered from deploy/helm/raftkv by `make manifests`; change the chart, not this file.
---
# Source: raftkv/templates/backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftkv-backups
  namespace: "default"
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
# Source: raftkv/templates/backup.yaml
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raftkv-backup-tls
  namespace: "default"
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000
      template:
        spec:
          restartPolicy: OnFailure
          # Otherwise Kubernetes sets variables such as RAFTKV_PORT, which look like settings.
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: "raftkv:latest"
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              command: [raftkv, snapshot, backup, /backups, --keep=48]
              env:
                - {name: RAFTKV_ENDPOINTS, value: "https://raftkv:2379"}
                - {name: RAFTKV_CACERT, value: /etc/raftkv/ca.crt}
                - {name: RAFTKV_CERT, value: /etc/raftkv/tls.crt}
                - {name: RAFTKV_KEY, value: /etc/raftkv/tls.key}
                - {name: RAFTKV_USER, value: root}
                - name: RAFTKV_PASSWORD
                  valueFrom:
                    secretKeyRef: {name: "raftkv-root", key: password}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/raftkv, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: raftkv-backups}
            - name: tls
              secret: {secretName: "raftkv-tls", defaultMode: 288} # 0440

