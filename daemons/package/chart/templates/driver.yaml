{{- $directory := include "mooseng.directory" . }}
{{- $kubelet := .Values.nodes.kubeletDirectory }}
kind: DaemonSet
{{ include "mooseng.workload" (list . "driver" "updateStrategy: {type: RollingUpdate}") }}
      {{- include "mooseng.onEachNode" . | nindent 6 }}
      containers:
        - name: driver
          image: {{ .Values.image }}
          command:
            - mooseng-csi
            - node
            - --name={{ .Release.Name }}
            - --node-id=$(NODE)
            - --directory={{ $directory }}
            - --credential=/credential/mount.pem
            - --http={{ .Values.http.address }}:{{ int .Values.http.driverPort }}
            # kubelet sends this path as the authority of its requests, which is valid only with an `@`.
            - --socket=/registry/csi@{{ .Release.Name }}.sock
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          {{- include "mooseng.ready" .Values.http.driverPort | nindent 10 }}
          {{- include "mooseng.alive" . | nindent 10 }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: directory, mountPath: {{ $directory }}, mountPropagation: Bidirectional}
            - {name: pods, mountPath: {{ $kubelet }}/pods, mountPropagation: Bidirectional}
            - {name: registry, mountPath: /registry}
            - {name: credential, mountPath: /credential}
      volumes:
        - {name: credential, secret: {secretName: {{ .Release.Name }}-credential, items: [{key: mount.pem, path: mount.pem}], defaultMode: 0400}}
        - {name: directory, hostPath: {path: {{ $directory }}, type: DirectoryOrCreate}}
        - {name: pods, hostPath: {path: {{ $kubelet }}/pods, type: Directory}}
        - {name: registry, hostPath: {path: {{ $kubelet }}/plugins_registry, type: Directory}}
