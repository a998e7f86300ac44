apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-tokens
data:
  export: {{ b64enc .Values.token | quote }}
  host: {{ b64enc .Values.servers.token | quote }}
