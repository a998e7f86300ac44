{{- if .Values.servers.enabled }}
# Kubernetes does not know which host may stop. Ask `mooseng host ok-to-stop`, and then delete its pod.
kind: DaemonSet
{{ include "mooseng.workload" (list . "servers" "updateStrategy: {type: OnDelete}") }}
      automountServiceAccountToken: false
      hostNetwork: true
      nodeSelector: {{ toJson .Values.servers.nodeSelector }}
      tolerations: {{ toJson .Values.servers.tolerations }}
      priorityClassName: {{ quote .Values.nodes.priorityClassName }}
      containers:
        - name: servers
          image: {{ .Values.image }}
          command:
            - mooseng
            - server
            - all
            - --name=$(NODE)
            - --address=$(ADDRESS)
            - --token-file=/tokens/host
            - --yes
            {{- with .Values.servers.first }}
            - --first={{ . }}
            {{- end }}
            {{- range .Values.servers.disks }}
            - --disk={{ . }}
            {{- end }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          resources: {{ toJson .Values.servers.resources }}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: settings, mountPath: /etc/mooseng}
            - {name: data, mountPath: /var/lib/mooseng}
            - {name: tokens, mountPath: /tokens}
            {{- range $index, $path := .Values.servers.disks }}
            - {name: disk-{{ $index }}, mountPath: {{ $path }}, mountPropagation: HostToContainer}
            {{- end }}
      volumes:
        - {name: settings, hostPath: {path: /var/lib/mooseng-settings, type: DirectoryOrCreate}}
        - {name: data, hostPath: {path: /var/lib/mooseng, type: DirectoryOrCreate}}
        - {name: tokens, secret: {secretName: {{ .Release.Name }}-tokens, items: [{key: host, path: host}], defaultMode: 0400}}
        {{- range $index, $path := .Values.servers.disks }}
        - {name: disk-{{ $index }}, hostPath: {path: {{ $path }}, type: Directory}}
        {{- end }}
{{- end }}
