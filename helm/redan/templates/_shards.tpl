{{- /* Each shard has a StatefulSet and a disruption budget. Shard 0 keeps the names and the selector of a release without
shards. All share the headless service, so that certificates which were issued for its domain cover new shards too.

A template for one shard gets a copy of the context with the number in `Shard`: set (omit $) "Shard" NUMBER. */ -}}

{{- define "redan.setName" -}}
{{ include "redan.fullname" . }}{{ with .Shard }}-s{{ . }}{{ end }}
{{- end -}}

{{- define "redan.isSharded" -}}
{{- if gt (int .Values.shards) 1 }}yes{{ end -}}
{{- end -}}

{{- /* Selector for the nodes of all shards. With one shard it omits redan/role, which pods of older charts lack. */ -}}
{{- define "redan.allNodes" -}}
{{- if include "redan.isSharded" . -}}
{{ omit (include "redan.selector" (list . "node") | fromYaml) "app.kubernetes.io/component" | toYaml }}
redan/role: node
{{- else -}}
{{ include "redan.selector" (list . "node") }}
{{- end -}}
{{- end -}}

{{- /* Returns removeShards, separated by commas. Fails if it names a shard that is kept, because a stale entry could
later confirm an accidental removal. */ -}}
{{- define "redan.removeShards" -}}
{{- range .Values.removeShards -}}
{{- if lt (int .) (int $.Values.shards) -}}
{{- fail (printf "removeShards names shard %v, which shards=%v keeps. Clear it: --set-json removeShards=[]" . $.Values.shards) -}}
{{- end -}}
{{- end -}}
{{- join "," .Values.removeShards -}}
{{- end -}}
