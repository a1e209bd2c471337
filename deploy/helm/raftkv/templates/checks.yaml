{{- /* Refusals before anything changes. `lookup` finds nothing under `helm template`. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}

{{- if gt (len .Release.Name) 45 }}
{{- fail "the name of the release may have at most 45 characters, because the names of its pods and jobs begin with it" }}
{{- end }}

{{- /* First, because insecure=true is the wrong remedy for an upgrade that has omitted the release's values. */}}
{{- if $running }}
{{- $hasTLS := contains `"name":"tls"` (toJson $running.spec.template.spec.volumes) }}
{{- if and $hasTLS (not .Values.tls.secretName) }}
{{- fail "this cluster has TLS, but tls.secretName is not set. Pass the release's values, with --reuse-values or -f" }}
{{- else if and .Values.tls.secretName (not $hasTLS) }}
{{- fail "an upgrade cannot turn on TLS, because that changes the members' URLs. Set tls.secretName=,insecure=true, or restore a backup into a new install with TLS" }}
{{- end }}
{{- end }}

{{- if not (or .Values.insecure (and .Values.tls.secretName .Values.auth.rootPasswordSecretName)) }}
{{- fail (print
  "this cluster would lack TLS or a login. "
  "For a new cluster, set tls.secretName and auth.rootPasswordSecretName; docs/operations/helm.md creates these Secrets. "
  "To keep an existing cluster as it is, add insecure=true to its values (helm upgrade --reuse-values --set insecure=true)") }}
{{- end }}

{{- /*
Under podManagementPolicy Parallel, which is immutable, Kubernetes restarts a pod even while another is down.
Only the pods that stay count, because those of removed members are never ready. A cluster of one has no other pod to restart.
*/}}
{{- if and $running (gt (int .Values.replicas) 1) (ne (int .Values.forceRevision) .Release.Revision) }}
{{- range until (int (min $running.spec.replicas .Values.replicas)) }}
{{- $name := printf "%s-%d" $.Release.Name . }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
{{- $ready := false }}
{{- range ($pod.status).conditions }}
{{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if or (not $ready) ($pod.metadata).deletionTimestamp }}
{{- fail (print
  "the pod " $name " is not ready, and the cluster could lose its quorum if this upgrade restarts another. "
  "Wait until it is ready, or, if this upgrade is the fix, add --set forceRevision=" $.Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
