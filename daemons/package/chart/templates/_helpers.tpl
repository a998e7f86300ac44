{{/* The start of a workload's manifest, up to the fields of its pod. Takes the root, the part's name and its update policy. */}}
{{- define "mooseng.workload" -}}
{{- $root := index . 0 -}}
{{- $labels := dict "app.kubernetes.io/name" "mooseng" "app.kubernetes.io/instance" $root.Release.Name "app.kubernetes.io/component" (index . 1) -}}
apiVersion: apps/v1
metadata:
  name: {{ $root.Release.Name }}-{{ index . 1 }}
  labels: {{ toJson $labels }}
spec:
  {{ index . 2 }}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
{{- end }}

{{/* What the mount and the driver share. */}}
{{- define "mooseng.onEachNode" -}}
automountServiceAccountToken: false
hostNetwork: true
nodeSelector: {{ toJson .Values.nodes.nodeSelector }}
tolerations: {{ toJson .Values.nodes.tolerations }}
priorityClassName: {{ quote .Values.nodes.priorityClassName }}
{{- end }}

{{/* It lies in kubelet's directory, which is a shared mount and closed to other users. */}}
{{- define "mooseng.directory" -}}
{{ .Values.nodes.kubeletDirectory }}/plugins/{{ .Release.Name }}
{{- end }}

{{/* The port of a container's /health, /ready and /metrics, and its readiness probe. Takes the port's number. */}}
{{- define "mooseng.ready" -}}
ports: [{name: http, containerPort: {{ int . }}}]
readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 5, timeoutSeconds: 4}
{{- end }}

{{/* It passes while the cluster is down, because a restart would not help. */}}
{{- define "mooseng.alive" -}}
livenessProbe: {httpGet: {path: /health, port: http}, timeoutSeconds: 5, failureThreshold: 6}
{{- end }}
