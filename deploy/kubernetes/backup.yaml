# A verified snapshot every hour; the newest 48 are kept: kubectl apply -f deploy/kubernetes/backup.yaml
# Rendered from deploy/helm/raftkv by `make manifests`; change the chart, not this file.
---
# Source: raftkv/templates/backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftkv-backups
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
  name: raftkv-backup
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
                - {name: RAFTKV_ENDPOINTS, value: "raftkv:2379"}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: raftkv-backups}

