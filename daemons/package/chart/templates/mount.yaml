{{- $directory := include "mooseng.directory" . }}
# A restart closes the files of all pods on the node, so an upgrade restarts nothing.
kind: DaemonSet
{{ include "mooseng.workload" (list . "mount" "updateStrategy: {type: OnDelete}") }}
      {{- include "mooseng.onEachNode" . | nindent 6 }}
      # The mount reads the supplementary groups of its callers from /proc.
      hostPID: true
      # It tries for 30 s to store buffered data.
      terminationGracePeriodSeconds: 45
      containers:
        - name: mount
          image: {{ .Values.image }}
          command:
            - sh
            - -ec
            # The mount renews a copy of the credential. `mkdir -p` would fail on a dead mount.
            - |
              (umask 077 && cat /credential/mount.pem >/run/mooseng/mount.pem)
              mkdir "$0/mount" 2>/dev/null || true
              exec mooseng mount --credential /run/mooseng/mount.pem --state "$0/state" "$@" mooseng:/ "$0/mount"
            - {{ $directory }}
            - --http={{ .Values.http.address }}:{{ int .Values.http.mountPort }}
          args: {{ toJson .Values.nodes.mountFlags }}
          {{- include "mooseng.ready" .Values.http.mountPort | nindent 10 }}
          # It has no liveness probe: a restart closes the files of all pods.
          resources: {{ toJson .Values.nodes.mountResources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: directory, mountPath: {{ $directory }}, mountPropagation: Bidirectional}
            - {name: credential, mountPath: /credential}
            - {name: copy, mountPath: /run/mooseng}
      volumes:
        - {name: directory, hostPath: {path: {{ $directory }}, type: DirectoryOrCreate}}
        - {name: credential, secret: {secretName: {{ .Release.Name }}-credential, items: [{key: mount.pem, path: mount.pem}], defaultMode: 0400}}
        - {name: copy, emptyDir: {medium: Memory}}
