apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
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
  namespace: {{ .Release.Namespace | quote }}
  labels: {app.kubernetes.io/name: {{ .Release.Name }}, app.kubernetes.io/component: peers}
spec:
  # Also resolves members that are not ready, because otherwise they could not form a quorum.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "raftkv.labels" . }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
