{{- if gt (len .Release.Name) 45 }}
{{- fail "the name of the release may have at most 45 characters, because the names of its pods and jobs begin with it" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "raftkv.labels" . }}
spec:
  # For clients: routes only to members that can serve linearizable reads.
  selector: {{ include "raftkv.labels" . }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {app.kubernetes.io/name: {{ .Release.Name }}, app.kubernetes.io/component: peers}
spec:
  # Also resolves members that are not ready, because otherwise they could not form a quorum.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "raftkv.labels" . }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    {{- if or .Values.tls.secretName .Values.auth.rootPasswordSecretName }}
    - {name: metrics, port: 2381, targetPort: metrics}
    {{- end }}
