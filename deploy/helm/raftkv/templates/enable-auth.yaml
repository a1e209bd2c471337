{{- if .Values.auth.rootPasswordSecretName -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-enable-auth
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 900
  template:
    spec:
      restartPolicy: OnFailure
      {{- include "raftkv.pod" . | nindent 6 }}
      containers:
        - name: enable-auth
          {{- include "raftkv.container" . | nindent 10 }}
          # Each step can be repeated. If root exists with another password, the job fails.
          command:
            - sh
            - -ec
            - |
              until raftkv auth status; do sleep 2; done
              raftkv user get root || printenv RAFTKV_PASSWORD | raftkv user add root --no-interactive
              raftkv user grant-role root root
              raftkv auth enable
              raftkv user get root
          env:
            {{- include "raftkv.clientVariables" . | nindent 12 }}
      {{- if .Values.tls.secretName }}
          volumeMounts:
            {{- include "raftkv.tlsMount" . | nindent 12 }}
      volumes:
        {{- include "raftkv.tlsVolume" . | nindent 8 }}
      {{- end }}
{{- end }}
