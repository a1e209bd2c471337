{{- if .Values.backup.enabled -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  namespace: {{ .Release.Namespace | quote }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size }}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  namespace: {{ .Release.Namespace | quote }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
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
          {{- include "raftkv.pod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "raftkv.container" . | nindent 14 }}
              command: [raftkv, snapshot, backup, /backups, --keep={{ .Values.backup.keep }}]
              env:
                {{- include "raftkv.clientVariables" . | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- if .Values.tls.secretName }}
                {{- include "raftkv.tlsMount" . | nindent 16 }}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}
            {{- if .Values.tls.secretName }}
            {{- include "raftkv.tlsVolume" . | nindent 12 }}
            {{- end }}
{{- end }}
