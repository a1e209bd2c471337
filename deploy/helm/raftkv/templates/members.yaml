{{- $tls := .Values.tls.secretName }}
{{- $auth := .Values.auth.rootPasswordSecretName }}
{{- $restore := (.Values.restore).snapshot }}
{{- $scheme := include "raftkv.scheme" . }}
{{- $domain := include "raftkv.domain" . }}
{{- $health := include "raftkv.healthPort" . }}
{{- $members := list }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name . }}
{{- $members = append $members (printf "%s=%s://%s.%s:2380" $pod $scheme $pod $domain) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "raftkv.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{ include "raftkv.labels" . }}
  template:
    metadata:
      labels: {{ include "raftkv.labels" . }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      # A stop transfers leadership and completes open calls within 5 s, so no preStop hook is needed.
      terminationGracePeriodSeconds: 30
      {{- if .Values.oneMemberPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "raftkv.labels" . }}
      {{- end }}
      {{- if $restore }}
      initContainers:
        {{- include "raftkv.restore" . | nindent 8 }}
      {{- end }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # A removed member stays out until its pod is created anew, as by a scale-up.
            - name: RAFTKV_INSTANCE_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
            {{- if $tls }}
            # For `kubectl exec POD -- raftkv ...`.
            - {name: RAFTKV_ENDPOINTS, value: "https://$(POD).{{ $domain }}:2379"}
            {{- include "raftkv.tlsVariables" . | nindent 12 }}
            {{- end }}
            {{- if $auth }}
            # A pod with an empty volume needs this user to replace its old member.
            {{- include "raftkv.rootUser" . | nindent 12 }}
            {{- end }}
          command:
            - raftkv
            - serve
            - --name=$(POD)
            - --data-dir=/var/lib/raftkv/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ $domain }}:2379
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD).{{ $domain }}:2380
            - --initial-cluster={{ join "," $members }}
            # With an empty volume, a pod replaces its old member as soon as the others have a quorum.
            - --initial-cluster-state=auto
            - --auto-compaction-retention=1h
            - --log-format=json
            {{- if $auth }}
            - --root-password-file=/etc/root/password
            {{- end }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            {{- if $tls }}
            - --cert-file=/etc/raftkv/tls.crt
            - --key-file=/etc/raftkv/tls.key
            - --trusted-ca-file=/etc/raftkv/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/raftkv/tls.crt
            - --peer-key-file=/etc/raftkv/tls.key
            - --peer-trusted-ca-file=/etc/raftkv/ca.crt
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: {{ $health }}}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: {{ $health }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: {{ $health }}}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            {{- if $tls }}
            {{- include "raftkv.tlsMount" . | nindent 12 }}
            {{- end }}
            {{- if $auth }}
            - {name: root, mountPath: /etc/root, readOnly: true}
            {{- end }}
      {{- if or $tls $auth $restore }}
      volumes:
        {{- if $tls }}
        {{- include "raftkv.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- if $auth }}
        - name: root
          secret: {secretName: {{ quote $auth }}, defaultMode: 288} # 0440
        {{- end }}
        {{- if $restore }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ .Values.restore.claimName | default (print .Release.Name "-backups") | quote }}}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.storage.labels }}
        labels: {{ toJson . }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
