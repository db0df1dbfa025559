{{- /* Arguments, environment variables and volumes for "callers", the containers that connect to the nodes as clients:
hooks, jobs, and `redan ctl` in a node's pod. Callers use TLS only if clientTls.only is set, because while TLS is still
being rolled out, some pods may not serve it yet. The templates for variables, mounts and volumes may render
nothing. */ -}}

{{- define "redan.callerPort" -}}
{{- .Values.clientTls.only | ternary 7443 7400 -}}
{{- end -}}

{{- define "redan.callerArgs" -}}
{{- range $ordinal := until (int .Values.replicaCount) }}
- --endpoint={{ include "redan.setName" $ }}-{{ $ordinal }}.{{ include "redan.domain" $ }}:{{ include "redan.callerPort" $ }}
{{- end }}
{{- if .Values.auth.enabled }}
- --password-file=/run/secrets/redan/password
{{- end }}
{{- end -}}

{{- define "redan.callerEnv" -}}
{{- $tls := .Values.clientTls -}}
{{- with .Values.users.jobUser }}
- name: REDANCTL_USER
  value: {{ . | quote }}
{{- end }}
{{- if $tls.only }}
- name: REDANCTL_SERVER_NAME
  value: {{ include "redan.serverName" . | quote }}
{{- if not $tls.publicAuthority }}
- name: REDANCTL_CACERT
  value: /run/secrets/redan-ca/ca.crt
{{- end }}
{{- if eq $tls.authClients "yes" }}
- name: REDANCTL_CERT
  value: /run/secrets/redan-caller/tls.crt
- name: REDANCTL_KEY
  value: /run/secrets/redan-caller/tls.key
{{- end }}
{{- end }}
{{- end -}}

{{- define "redan.callerMounts" -}}
{{- $paths := dict "password" "redan" "ca" "redan-ca" "caller" "redan-caller" -}}
{{- range include "redan.callerVolumes" . | fromYamlArray }}
- name: {{ .name }}
  mountPath: /run/secrets/{{ index $paths .name }}
  readOnly: true
{{- end }}
{{- end -}}

{{- define "redan.callerVolumes" -}}
{{- $tls := .Values.clientTls -}}
{{- if .Values.auth.enabled }}
- name: password
  secret:
    secretName: {{ include "redan.secret" . | quote }}
    defaultMode: 0440
    items:
      - key: {{ .Values.auth.secretKey | quote }}
        path: password
{{- end }}
{{- if and $tls.only (not $tls.publicAuthority) }}
- name: ca
  secret:
    secretName: {{ include "redan.clientTlsSecret" . | quote }}
    defaultMode: 0440
    items:
      - key: ca.crt
        path: ca.crt
{{- end }}
{{- if and $tls.only (eq $tls.authClients "yes") }}
{{- $own := include "redan.callerCertificate" . | fromYaml }}
- name: caller
  secret:
    secretName: {{ $own.secret | quote }}
    defaultMode: 0440
    items:
      - key: {{ $own.stem }}.crt
        path: tls.crt
      - key: {{ $own.stem }}.key
        path: tls.key
{{- end }}
{{- end -}}

{{- /* Renders the end of the spec of a caller's pod that has one container: the container's env and volumeMounts, then
the pod's volumes. Include it at the indentation of `containers`. */ -}}
{{- define "redan.callerAccess" -}}
{{- with include "redan.callerEnv" . }}
    env:
      {{- trim . | nindent 6 }}
{{- end }}
{{- with include "redan.callerVolumes" . }}
    volumeMounts:
      {{- include "redan.callerMounts" $ | trim | nindent 6 }}
volumes:
  {{- trim . | nindent 2 }}
{{- end }}
{{- end -}}
