apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Release.Name }}
spec:
  attachRequired: false
  fsGroupPolicy: None
  # With an inline volume, any pod could name any directory.
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .Release.Name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ quote .Values.storageClass.isDefault }}
provisioner: {{ .Release.Name }}
allowVolumeExpansion: true
reclaimPolicy: {{ .Values.storageClass.reclaimPolicy }}
{{- with .Values.storageClass.parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ toJson $value | trimAll "\"" | quote }}
  {{- end }}
{{- end }}
