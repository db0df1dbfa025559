{{- /* Renders the `metadata` and `spec` of a pod. Every pod of the chart goes through this template, so that values
such as podLabels and tolerations apply to all pods.

Takes (list CONTEXT COMPONENT TEXT). COMPONENT is "node" for a Redan server, or "task" for a hook or job. TEXT is YAML
with the `metadata` and `spec` fields that are specific to this pod. The template adds the shared fields, including each
container's image and security context. */ -}}
{{- define "redan.pod" -}}
{{- $context := index . 0 -}}
{{- $component := index . 1 -}}
{{- $pod := index . 2 | fromYaml -}}
{{- with $pod.Error }}{{ fail . }}{{ end -}}
{{- $values := include "redan.podValues" (list $context $component) | fromYaml -}}

{{- $metadata := $pod.metadata | default dict -}}
{{- $selector := include "redan.selector" (list $context $component) | fromYaml -}}
{{- $_ := set $metadata "labels" (merge dict $selector ($metadata.labels | default dict) ($values.podLabels | default dict)) -}}
{{- with merge dict ($metadata.annotations | default dict) ($values.podAnnotations | default dict) -}}
{{- $_ := set $metadata "annotations" . -}}
{{- end -}}

{{- $spec := $pod.spec -}}
{{- $_ := merge $spec (dict "serviceAccountName" (include "redan.fullname" $context)) -}}
{{- $_ := set $spec "automountServiceAccountToken" ($spec.automountServiceAccountToken | default false) -}}
{{- $_ := set $spec "enableServiceLinks" false -}}
{{- $_ := set $spec "securityContext" (include "redan.podSecurity" $values | fromYaml) -}}
{{- range $name := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "affinity" -}}
{{- with get $values $name }}{{ $_ := set $spec $name . }}{{ end -}}
{{- end -}}
{{- include "redan.append" (list $spec "volumes" "name" $values.extraVolumes) -}}

{{- range $container := concat ($spec.initContainers | default list) $spec.containers -}}
{{- $_ := set $container "image" (include "redan.image" $context) -}}
{{- $_ := set $container "imagePullPolicy" $context.Values.image.pullPolicy -}}
{{- $_ := set $container "securityContext" (include "redan.containerSecurity" $values | fromYaml) -}}
{{- include "redan.append" (list $container "env" "name" $values.extraEnv) -}}
{{- include "redan.append" (list $container "envFrom" "" $values.extraEnvFrom) -}}
{{- include "redan.append" (list $container "volumeMounts" "mountPath" $values.extraVolumeMounts) -}}
{{- end -}}

{{- /* Sidecars are rendered as init containers with restartPolicy Always (native sidecars), so that they start before
the other containers and do not keep a job from completing. */ -}}
{{- $first := list -}}
{{- range $values.sidecars -}}
{{- $defaults := dict "restartPolicy" "Always" "securityContext" (include "redan.containerSecurity" $values | fromYaml) -}}
{{- $first = append $first (include "redan.override" (list $defaults .) | fromYaml) -}}
{{- end -}}
{{- with concat $first ($spec.initContainers | default list) }}{{ $_ := set $spec "initContainers" . }}{{ end -}}

{{- toYaml (dict "metadata" $metadata "spec" $spec) -}}
{{- end -}}

{{- /* Like redan.pod, for a hook that runs before the release's objects are applied. Takes (list CONTEXT TEXT). Any Secret
or ConfigMap may be among those objects, so the pod starts without them. The check before an upgrade reports a missing
credential itself. */ -}}
{{- define "redan.hookPod" -}}
{{- $pod := include "redan.pod" (list (index . 0) "task" (index . 1)) | fromYaml -}}
{{- $sources := list -}}
{{- range $pod.spec.volumes -}}
{{- $sources = concat $sources (list .) ((.projected).sources | default list) -}}
{{- end -}}
{{- range concat ($pod.spec.initContainers | default list) $pod.spec.containers -}}
{{- $sources = concat $sources (.envFrom | default list) -}}
{{- range .env }}{{ with .valueFrom }}{{ $sources = append $sources . }}{{ end }}{{ end -}}
{{- end -}}
{{- range $source := $sources -}}
{{- range list "secret" "secretRef" "secretKeyRef" "configMap" "configMapRef" "configMapKeyRef" -}}
{{- with get $source . }}{{ $_ := set . "optional" true }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end -}}

{{- /* Returns the values that apply to a component's pods: .Values for nodes, and .Values overridden by .Values.jobs
for hooks and jobs. Takes (list CONTEXT COMPONENT). */ -}}
{{- define "redan.podValues" -}}
{{- $values := toYaml (index . 0).Values | fromYaml -}}
{{- if eq (index . 1) "node" -}}
{{- toYaml $values -}}
{{- else -}}
{{- /* Hooks and jobs do not inherit podAntiAffinity, which is meant to keep Redan nodes on separate machines. If every
machine already ran a node, the rule would leave no machine for a job. */ -}}
{{- $_ := set $values "affinity" (omit ($values.affinity | default dict) "podAntiAffinity") -}}
{{- include "redan.override" (list $values $values.jobs) -}}
{{- end -}}
{{- end -}}

{{- /* Takes (list MAP CHANGES) and renders MAP with the entries of CHANGES set in it. Unlike with `merge`, false and
empty values also override, and a nested map is replaced instead of merged. */ -}}
{{- define "redan.override" -}}
{{- $result := deepCopy (index . 0) -}}
{{- range $name, $value := index . 1 }}{{ $_ := set $result $name $value }}{{ end -}}
{{- toYaml $result -}}
{{- end -}}

{{- /* Takes (list MAP FIELD KEY ITEMS) and appends the items to the list MAP.FIELD. Fails if two items have
the same value in the field KEY. */ -}}
{{- define "redan.append" -}}
{{- $field := index . 1 -}}
{{- $key := index . 2 -}}
{{- $items := get (index . 0) $field | default list -}}
{{- range $new := index . 3 -}}
{{- range $items -}}
{{- if and $key (eq (get . $key) (get $new $key)) -}}
{{- fail (printf "%s would have the %s %s twice: the chart sets it, or the values repeat it" $field $key (get $new $key)) -}}
{{- end -}}
{{- end -}}
{{- $items = append $items $new -}}
{{- end -}}
{{- if $items }}{{ $_ := set (index . 0) $field $items }}{{ else }}{{ $_ := unset (index . 0) $field }}{{ end -}}
{{- end -}}

{{- /* Security contexts. The defaults meet the "restricted" Pod Security Standard, with a read-only root file system.
Both templates take the result of redan.podValues. */ -}}
{{- define "redan.podSecurity" -}}
{{- $defaults := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- if not .omitUserIds -}}
{{- $_ := merge $defaults (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) -}}
{{- end -}}
{{- include "redan.override" (list $defaults .podSecurityContext) -}}
{{- end -}}

{{- define "redan.containerSecurity" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "privileged" false "readOnlyRootFilesystem" true "runAsNonRoot" true -}}
{{- $_ := set $defaults "capabilities" (dict "drop" (list "ALL")) -}}
{{- include "redan.override" (list $defaults .containerSecurityContext) -}}
{{- end -}}

{{- /* Resources for the short-lived containers of hooks and jobs. */ -}}
{{- define "redan.shortResources" -}}
requests:
  cpu: 50m
  memory: 256Mi
  ephemeral-storage: 16Mi
limits:
  memory: 256Mi
  ephemeral-storage: 64Mi
{{- end -}}

{{- /* Takes (list CONTEXT RESOURCES FORMER WITHOUT_LIMIT), and returns RESOURCES with a memory request that defaults to
the limit, because Kubernetes first evicts pods that use more than they request. FORMER is the default request of the
charts that had no defaultsVersion: --reuse-values passes it on although no user has chosen it. */ -}}
{{- define "redan.resources" -}}
{{- $resources := index . 1 | default dict | deepCopy -}}
{{- $requests := $resources.requests | default dict -}}
{{- if and (not (first .).Values.defaultsVersion) (eq (toString $requests.memory) (index . 2)) -}}
{{- $_ := unset $requests "memory" -}}
{{- end -}}
{{- $default := ($resources.limits).memory | default (index . 3) -}}
{{- if and $resources $default (kindIs "invalid" $requests.memory) -}}
{{- $_ := set $resources "requests" (set $requests "memory" $default) -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{- /* Resources for a node, and for the restore before its first start. */ -}}
{{- define "redan.nodeResources" -}}
{{- $needed := include "redan.bytes" ((.Values.settings).maxmemory | default 0) | mul 2 -}}
{{- include "redan.resources" (list . .Values.resources "512Mi" (and $needed (toString $needed))) -}}
{{- end -}}
