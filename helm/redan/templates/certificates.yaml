{{- include "redan.addDefaults" . -}}
{{- /* The cert-manager Issuers and Certificates. Without an issuerRef, clientTls and peerTls each get a separate CA, so
that a client's certificate is never accepted as the certificate of a peer node. */ -}}

{{- define "redan.certManagerObject" -}}
{{- $context := index . 0 -}}
apiVersion: cert-manager.io/v1
kind: {{ index . 1 }}
metadata:
  name: {{ index . 2 | quote }}
  namespace: {{ $context.Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list $context "node") | nindent 4 }}
{{- end -}}

{{- range $key, $secret := dict "clientTls" (include "redan.clientTlsSecret" .) "peerTls" (include "redan.peerTlsSecret" .) }}
{{- $tls := index $.Values $key }}
{{- if eq $tls.issuedBy "certManager" }}
{{- $issuer := $tls.issuerRef | default (dict "name" (printf "%s-ca" $secret)) }}
{{- if not $tls.issuerRef }}
---
{{ include "redan.certManagerObject" (list $ "Issuer" (printf "%s-root" $secret)) }}
spec:
  selfSigned: {}
---
{{ include "redan.certManagerObject" (list $ "Certificate" $issuer.name) }}
spec:
  secretName: {{ $issuer.name | quote }}
  commonName: {{ $issuer.name | quote }}
  isCA: true
  duration: 87600h
  # A renewed CA keeps its key, so that what it signed before stays valid.
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Never
  issuerRef:
    name: {{ $secret }}-root
---
{{ include "redan.certManagerObject" (list $ "Issuer" $issuer.name) }}
spec:
  ca:
    secretName: {{ $issuer.name | quote }}
{{- end }}
---
{{ include "redan.certManagerObject" (list $ "Certificate" $secret) }}
spec:
  secretName: {{ $secret | quote }}
  # Nodes warn 30 days before it expires, which is when cert-manager would renew by default.
  duration: 2160h
  renewBefore: 960h
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  {{- if eq $key "peerTls" }}
  usages: [digital signature, server auth, client auth]
  dnsNames: ["*.{{ include "redan.domain" $ }}"]
  {{- else }}
  usages: [digital signature, server auth]
  dnsNames:
    {{- include "redan.certificateNames" $ | splitList "," | toYaml | nindent 4 }}
  {{- end }}
{{- if and (eq $key "clientTls") (not $tls.clientSecret) }}
---
# Issued even if unused, because the pre-upgrade check mounts it when authClients changes to yes.
{{ include "redan.certManagerObject" (list $ "Certificate" (printf "%s-client" $secret)) }}
spec:
  secretName: {{ $secret }}-client
  commonName: {{ $secret }}-client
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
  usages: [digital signature, client auth]
{{- end }}
{{- end }}
{{- end }}
