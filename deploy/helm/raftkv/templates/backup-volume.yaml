{{- if and .Values.backup.enabled (not (.Values.restore).snapshot) -}}
# With WaitForFirstConsumer storage, the claim stays Pending until a pod uses it, and `helm install --wait` would time out.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-bind-{{ toJson .Values | print .Chart.Version | sha256sum | trunc 8 }} # a Job cannot be changed
  namespace: {{ .Release.Namespace | quote }}
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      {{- include "raftkv.pod" . | nindent 6 }}
      containers:
        - name: bind
          {{- include "raftkv.container" . | nindent 10 }}
          command: [test, -w, /backups]
          volumeMounts:
            - {name: backups, mountPath: /backups}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}
{{- end }}
