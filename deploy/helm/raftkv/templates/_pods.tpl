{{/* The parts that members and backups share. */}}

{{- define "raftkv.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{- define "raftkv.scheme" -}}
{{ if .Values.tls.secretName }}https{{ else }}http{{ end }}
{{- end }}

{{/* The domain of the members' names. A wildcard in a certificate needs at least two labels after it. */}}
{{- define "raftkv.domain" -}}
{{ .Release.Name }}-peers{{ if .Values.tls.secretName }}.{{ .Release.Namespace }}.svc{{ end }}
{{- end }}

{{/* The port for probes, which have neither a client certificate nor a login. */}}
{{- define "raftkv.healthPort" -}}
{{ if or .Values.tls.secretName .Values.auth.rootPasswordSecretName }}metrics{{ else }}client{{ end }}
{{- end }}

{{- define "raftkv.pod" -}}
# Otherwise Kubernetes sets variables such as RAFTKV_PORT, which look like settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- /* After `helm upgrade --reuse-values` from a chart without these values, they are missing. */}}
  {{- range $name := list "runAsUser" "fsGroup" }}
  {{- with hasKey $.Values $name | ternary (get $.Values $name) 10001 }}
  {{ $name }}: {{ int64 . }}
  {{- end }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "raftkv.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "raftkv.rootUser" -}}
- {name: RAFTKV_USER, value: root}
- name: RAFTKV_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote .Values.auth.rootPasswordSecretName }}, key: password}
{{- end }}

{{- define "raftkv.tlsVariables" -}}
- {name: RAFTKV_CACERT, value: /etc/raftkv/ca.crt}
- {name: RAFTKV_CERT, value: /etc/raftkv/tls.crt}
- {name: RAFTKV_KEY, value: /etc/raftkv/tls.key}
{{- end }}

{{- define "raftkv.clientVariables" -}}
- {name: RAFTKV_ENDPOINTS, value: "{{ if .Values.tls.secretName }}https://{{ end }}{{ .Release.Name }}:2379"}
{{- if .Values.tls.secretName }}
{{ include "raftkv.tlsVariables" . }}
{{- end }}
{{- if .Values.auth.rootPasswordSecretName }}
{{ include "raftkv.rootUser" . }}
{{- end }}
{{- end }}

{{- define "raftkv.tlsMount" -}}
- {name: tls, mountPath: /etc/raftkv, readOnly: true}
{{- end }}

{{- define "raftkv.tlsVolume" -}}
- name: tls
  secret: {secretName: {{ quote .Values.tls.secretName }}, defaultMode: 288} # 0440
{{- end }}
