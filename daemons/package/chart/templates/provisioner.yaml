{{- $name := printf "%s-provisioner" .Release.Name }}
kind: Deployment
{{ include "mooseng.workload" (list . "provisioner" "strategy: {type: Recreate}") }}
      serviceAccountName: {{ $name }}
      securityContext: {runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534}
      containers:
        - name: provisioner
          image: {{ .Values.image }}
          command:
            - mooseng-csi
            - provisioner
            - --name={{ .Release.Name }}
            - --secret={{ .Release.Name }}-credential
            - --token-file=/tokens/export
            - --http={{ .Values.http.address }}:{{ int .Values.http.provisionerPort }}
          # Another token restarts the pod.
          env: [{name: TOKEN_HASH, value: {{ sha256sum .Values.token | quote }}}]
          {{- include "mooseng.ready" .Values.http.provisionerPort | nindent 10 }}
          {{- include "mooseng.alive" . | nindent 10 }}
          resources: {{ toJson .Values.provisioner.resources }}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: tokens, mountPath: /tokens}]
      volumes:
        - name: tokens
          secret: {secretName: {{ .Release.Name }}-tokens, items: [{key: export, path: export}]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ .Release.Name }}-credential], verbs: [get, patch]}
{{- range list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }}}]
{{- end }}
