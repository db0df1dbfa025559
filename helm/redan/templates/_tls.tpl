{{- /* Returns the name of a TLS Secret, or nothing if that kind of TLS is off. Takes (list VALUES KEY GENERATED-NAME),
where KEY is "clientTls" or "peerTls", and GENERATED-NAME is the name to use if the chart or cert-manager creates the
Secret. */ -}}
{{- define "redan.tlsSecret" -}}
{{- $key := index . 1 -}}
{{- $tls := index (index . 0) $key -}}
{{- if and $tls.issuerRef (ne $tls.issuedBy "certManager") -}}
{{- fail (printf "%s.issuerRef needs %s.issuedBy=certManager" $key $key) -}}
{{- else if eq $tls.issuedBy "none" -}}
{{- $tls.existingSecret -}}
{{- else if $tls.existingSecret -}}
{{- fail (printf "%s: set existingSecret or issuedBy, not both" $key) -}}
{{- else -}}
{{- index . 2 -}}
{{- end -}}
{{- end -}}

{{- define "redan.peerTlsSecret" -}}
{{- include "redan.tlsSecret" (list .Values "peerTls" (printf "%s-peer-tls" (include "redan.fullname" .))) -}}
{{- end -}}

{{- define "redan.clientTlsSecret" -}}
{{- $secret := include "redan.tlsSecret" (list .Values "clientTls" (printf "%s-tls" (include "redan.fullname" .))) -}}
{{- if and .Values.clientTls.only (not $secret) -}}
{{- fail "clientTls.only needs a certificate: set clientTls.existingSecret or clientTls.issuedBy" -}}
{{- end -}}
{{- $secret -}}
{{- end -}}

{{- /* The server name that the chart's hooks and jobs verify, whichever pod they connect to. */ -}}
{{- define "redan.serverName" -}}
{{- .Values.clientTls.serverName | default (printf "%s.%s.svc.%s" (include "redan.fullname" .) .Release.Namespace .Values.clusterDomain) -}}
{{- end -}}

{{- /* Returns the DNS names of the generated server certificate that nodes present to clients, separated by commas.
localhost is included for kubectl port-forward. */ -}}
{{- define "redan.certificateNames" -}}
{{- $names := list (include "redan.serverName" .) "localhost" -}}
{{- range $service := list (include "redan.fullname" .) (include "redan.admin" .) (include "redan.peers" .) -}}
{{- $names = concat $names (include "redan.dnsNames" (list $ $service) | splitList ",") -}}
{{- end -}}
{{- concat $names (list (printf "*.%s" (include "redan.domain" .))) .Values.console.hosts .Values.clientTls.dnsNames | uniq | join "," -}}
{{- end -}}

{{- /* The client certificate of the chart's hooks and jobs: the Secret's name, and the base name of its .crt and .key
entries. */ -}}
{{- define "redan.callerCertificate" -}}
{{- $tls := .Values.clientTls -}}
{{- $secret := include "redan.clientTlsSecret" . -}}
secret: {{ $tls.clientSecret | default (eq $tls.issuedBy "certManager" | ternary (printf "%s-client" $secret) $secret) | quote }}
stem: {{ and (eq $tls.issuedBy "selfSigned") (not $tls.clientSecret) | ternary "client" "tls" }}
{{- end -}}

{{- /* Renders the port and scheme of a probe. HTTPS needs no further settings, because the kubelet does not verify the
node's certificate, and the node requires no client certificate for probes. */ -}}
{{- define "redan.probePort" -}}
{{- if .Values.clientTls.only -}}
port: https-admin
scheme: HTTPS
{{- else -}}
port: http-admin
{{- end -}}
{{- end -}}

{{- /* The admin port for a ServiceMonitor or a PodMonitor. */ -}}
{{- define "redan.scrapePort" -}}
{{- $tls := .Values.clientTls -}}
{{- if $tls.only -}}
port: https-admin
scheme: https
tlsConfig:
  serverName: {{ include "redan.serverName" . | quote }}
  {{- if not $tls.publicAuthority }}
  ca:
    secret:
      name: {{ include "redan.clientTlsSecret" . | quote }}
      key: ca.crt
  {{- end }}
  {{- if eq $tls.authClients "yes" }}
  {{- $own := include "redan.callerCertificate" . | fromYaml }}
  cert:
    secret:
      name: {{ $own.secret | quote }}
      key: {{ $own.stem }}.crt
  keySecret:
    name: {{ $own.secret | quote }}
    key: {{ $own.stem }}.key
  {{- end }}
{{- else -}}
port: http-admin
{{- end -}}
{{- end -}}
