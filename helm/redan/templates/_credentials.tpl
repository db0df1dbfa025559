{{- /* The credentials with which a node authenticates to its peers, and the alternate credentials that it also accepts
during a rotation. The pre-upgrade check (upgrade.yaml) mounts them too, to test that the running nodes accept them. The
volume with the main password is defined in redan.callerVolumes instead. */ -}}

{{- /* Returns a YAML list that describes each credential volume: its name, its mount path and its Secret. Each item of
`files` is [key in the Secret, file name, environment variable that gets the file's path]. `optional`, if not empty, is
an environment variable to set to "yes", so that the node also accepts peers without this credential. */ -}}
{{- define "redan.credentials" -}}
{{- with .Values.auth }}
{{- if and .enabled .alternateSecret }}
- name: alternate-password
  path: /run/secrets/redan-alternate
  secret: {{ .alternateSecret | quote }}
  files: [[{{ .secretKey | quote }}, password, REDAN_REQUIREPASS_ALTERNATE_FILE]]
{{- end }}
{{- end }}
{{- with .Values.clusterSecret }}
{{- if .enabled }}
- name: cluster-secret
  path: /run/secrets/redan-cluster
  secret: {{ include "redan.clusterSecret" $ | quote }}
  files: [[{{ .secretKey | quote }}, secret, REDAN_CLUSTER_SECRET_FILE]]
  optional: {{ if .optional }}REDAN_CLUSTER_SECRET_OPTIONAL{{ end }}
{{- if .alternateSecret }}
- name: alternate-cluster-secret
  path: /run/secrets/redan-cluster-alternate
  secret: {{ .alternateSecret | quote }}
  files: [[{{ .secretKey | quote }}, secret, REDAN_CLUSTER_SECRET_ALTERNATE_FILE]]
{{- end }}
{{- end }}
{{- end }}
{{- with include "redan.peerTlsSecret" . }}
- name: peer-tls
  path: /run/secrets/redan-peer-tls
  secret: {{ quote . }}
  files: [[tls.crt, tls.crt, REDAN_PEER_TLS_CERT], [tls.key, tls.key, REDAN_PEER_TLS_KEY], [ca.crt, ca.crt, REDAN_PEER_TLS_CA]]
  optional: {{ if $.Values.peerTls.optional }}REDAN_PEER_TLS_OPTIONAL{{ end }}
{{- with $.Values.peerTls.alternateSecret }}
- name: alternate-peer-tls
  path: /run/secrets/redan-peer-tls-alternate
  secret: {{ quote . }}
  files: [[ca.crt, ca.crt, REDAN_PEER_TLS_CA_ALTERNATE]]
{{- end }}
{{- end }}
{{- end -}}

{{- define "redan.credentialEnv" -}}
{{- if .Values.auth.enabled }}
- name: REDAN_REQUIREPASS_FILE
  value: /run/secrets/redan/password
{{- end }}
{{- range $volume := include "redan.credentials" . | fromYamlArray }}
{{- range .files }}
- name: {{ index . 2 }}
  value: {{ $volume.path }}/{{ index . 1 }}
{{- end }}
{{- with .optional }}
- name: {{ . }}
  value: "yes"
{{- end }}
{{- end }}
{{- end -}}

{{- define "redan.credentialMounts" -}}
{{- range include "redan.credentials" . | fromYamlArray }}
- name: {{ .name }}
  mountPath: {{ .path }}
  readOnly: true
{{- end }}
{{- end -}}

{{- define "redan.credentialVolumes" -}}
{{- range include "redan.credentials" . | fromYamlArray }}
- name: {{ .name }}
  secret:
    secretName: {{ .secret | quote }}
    defaultMode: 0440
    items:
      {{- range .files }}
      - key: {{ index . 0 | quote }}
        path: {{ index . 1 }}
      {{- end }}
{{- end }}
{{- end -}}
