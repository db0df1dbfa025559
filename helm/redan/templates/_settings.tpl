{{- /* The settings file of a node. */ -}}
{{- define "redan.toml" -}}
# Written by the chart from its value "settings".
{{- range $name, $value := include "redan.override" (list (include "redan.memoryBounds" . | fromYaml) .Values.settings) | fromYaml }}
{{- /* Helm parses every YAML number as a float. Convert it to an integer, or 1000000 would be written as 1e+06. */}}
{{ $name }} = {{ if kindIs "float64" $value }}{{ int64 $value }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{ end -}}

{{- /* Derives defaults for the script and client buffer limits from the container's memory limit. Each gets a sixteenth
of it, so that together they fit into the half that maxmemory should leave free, even though a script can use three
times script_memory_max and all clients together twice the larger buffer limit. Each is capped at the node's built-in
default, except that output_buffer_bytes_max is raised if value_bytes_max requires it. */ -}}
{{- define "redan.memoryBounds" -}}
{{- with get (get (.Values.resources | default dict) "limits" | default dict) "memory" -}}
{{- $share := div (include "redan.bytes" . | int64) (mul 16 1024 1024) -}}
{{- /* Keep the buffer limits at 32mb or more, and at twice value_bytes_max or more. A node refuses to start if one of
them is below value_bytes_max. */ -}}
{{- $value := get ($.Values.settings | default dict) "value_bytes_max" | default "16mb" -}}
{{- $least := div (include "redan.bytes" $value | int64) (mul 512 1024) | max 32 -}}
script_memory_max: {{ $share | max 16 | min 256 }}mb
query_buffer_bytes_max: {{ $share | max $least | min 1024 }}mb
output_buffer_bytes_max: {{ $share | min 256 | max $least }}mb
{{- end -}}
{{- end -}}

{{- /* The bytes of a Kubernetes quantity (1.5Gi, 500M, 1e9) or of a size in the settings (16mb). */ -}}
{{- define "redan.bytes" -}}
{{- $text := toString . -}}
{{- $unit := regexFind "[A-Za-z]*$" $text -}}
{{- $bytes := trimSuffix $unit $text | float64 -}}
{{- $power := get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5) (trunc 1 $unit | lower) | default 0 -}}
{{- range until $power }}{{ $bytes = mulf $bytes (ge (len $unit) 2 | ternary 1024 1000) }}{{ end -}}
{{- int64 $bytes -}}
{{- end -}}
