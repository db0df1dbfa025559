{{- /* Names, labels and other fragments that several objects share. In the chart's comments, CONTEXT stands for the
root context (`$`), which a template with several arguments takes as the first item of a list. */ -}}

{{- /* Fills in missing values from files/defaults.json. `helm upgrade --reuse-values` uses the defaults of the
installed chart version, so values that were added in later versions are missing. Templates that read such values
include this one first. */ -}}
{{- define "redan.addDefaults" -}}
{{- $_ := merge .Values (.Files.Get "files/defaults.json" | fromJson) -}}
{{- end -}}

{{- /* The base name of the chart's objects. It is cut to 44 characters so that names derived from it stay within
Kubernetes' limit of 63. That leaves room for the shard and pod numbers ("-s31-6"), for the revision hash that a
StatefulSet appends in a pod label, and for the longest suffix, "-first-backup-" plus five characters. The name of a
release may have dots, and the alias of a subchart may have capitals and underscores, but that of a Service may not. */ -}}
{{- define "redan.fullname" -}}
{{- $chart := default .Chart.Name .Values.nameOverride -}}
{{- $name := contains $chart .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $chart) -}}
{{- default $name .Values.fullnameOverride | lower | replace "." "-" | replace "_" "-" | trunc 44 | trimAll "-" -}}
{{- end -}}

{{- define "redan.peers" -}}
{{ include "redan.fullname" . }}-peers
{{- end -}}

{{- /* Returns "yes" unless podServices.enabled is false. redan.addDefaults cannot supply the default of true, because
`merge` treats false as unset and would overwrite it. */ -}}
{{- define "redan.podServices" -}}
{{- if ne (toString (.Values.podServices).enabled) "false" }}yes{{ end -}}
{{- end -}}

{{- define "redan.admin" -}}
{{ include "redan.fullname" . }}-admin
{{- end -}}

{{- /* Takes (list CONTEXT NAME). Returns the four DNS names of a Service or pod, separated by commas. */ -}}
{{- define "redan.dnsNames" -}}
{{- $context := index . 0 -}}
{{- $name := printf "%s.%s" (index . 1) $context.Release.Namespace -}}
{{ index . 1 }},{{ $name }},{{ $name }}.svc,{{ $name }}.svc.{{ $context.Values.clusterDomain }}
{{- end -}}

{{- define "redan.adminHosts" -}}
{{- $hosts := .Values.console.hosts -}}
{{- range list (include "redan.admin" .) (include "redan.peers" .) (printf "$(REDAN_NAME).%s" (include "redan.peers" .)) -}}
{{- $hosts = append $hosts (include "redan.dnsNames" (list $ .)) -}}
{{- end -}}
{{- join "," $hosts -}}
{{- end -}}

{{- define "redan.domain" -}}
{{ include "redan.peers" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- /* Renders selector labels, which must never change in an upgrade. Takes (list CONTEXT COMPONENT). */ -}}
{{- define "redan.selector" -}}
{{- $context := index . 0 -}}
app.kubernetes.io/name: {{ default $context.Chart.Name $context.Values.nameOverride | trunc 63 | trimSuffix "-" | quote }}
app.kubernetes.io/instance: {{ $context.Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}{{ if eq (index . 1) "node" }}{{ with $context.Shard }}-s{{ . }}{{ end }}{{ end }}
{{- end -}}

{{- define "redan.labels" -}}
{{- $context := index . 0 -}}
{{ include "redan.selector" . }}
app.kubernetes.io/version: {{ $context.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $context.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" $context.Chart.Name $context.Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end -}}

{{- define "redan.image" -}}
{{- $image := .Values.image -}}
{{ $image.repository }}{{ if $image.digest }}@{{ $image.digest }}{{ else }}:{{ default .Chart.AppVersion $image.tag }}{{ end }}
{{- end -}}

{{- define "redan.secret" -}}
{{ default (printf "%s-auth" (include "redan.fullname" .)) .Values.auth.existingSecret }}
{{- end -}}

{{- define "redan.clusterSecret" -}}
{{ default (printf "%s-cluster" (include "redan.fullname" .)) .Values.clusterSecret.existingSecret }}
{{- end -}}
