{{- /* Each shard has its own StatefulSet and PodDisruptionBudget. Shard 0 has the same names and selector as a release
without shards. All shards share one headless Service, so that certificates issued for that Service's domain also cover
shards that are added later.

A template that renders one shard takes a copy of the root context, with the shard's number in the field `Shard`. The
copy is made with: set (omit $) "Shard" NUMBER. */ -}}

{{- define "redan.setName" -}}
{{ include "redan.fullname" . }}{{ with .Shard }}-s{{ . }}{{ end }}
{{- end -}}

{{- define "redan.isSharded" -}}
{{- if gt (int .Values.shards) 1 }}yes{{ end -}}
{{- end -}}

{{- /* Selector for the nodes of all shards. */ -}}
{{- define "redan.allNodes" -}}
{{ omit (include "redan.selector" (list . "node") | fromYaml) "app.kubernetes.io/component" | toYaml }}
redan/role: node
{{- end -}}

{{- /* Returns .Values.removeShards, the shards whose removal the user has confirmed, separated by commas. Fails if the
list names a shard that this release keeps: left in the values, that entry would also confirm a later, accidental
reduction of `shards`. */ -}}
{{- define "redan.removeShards" -}}
{{- range .Values.removeShards -}}
{{- if lt (int .) (int $.Values.shards) -}}
{{- fail (printf "removeShards names shard %v, which shards=%v keeps. Clear it: --set-json removeShards=[]" . $.Values.shards) -}}
{{- end -}}
{{- end -}}
{{- join "," .Values.removeShards -}}
{{- end -}}
