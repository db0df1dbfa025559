{{- /* Helpers that look up live objects. `lookup` returns nothing under `helm template` and Argo CD, so no pod template
or Secret may depend on them. */ -}}

{{- /* Takes (list CONTEXT API-VERSION KIND NAME); returns the object as JSON, or an empty map if there is none. */ -}}
{{- define "redan.installedObject" -}}
{{- lookup (index . 1) (index . 2) (index . 0).Release.Namespace (index . 3) | toJson -}}
{{- end -}}

{{- /* The StatefulSet as it is before this upgrade. */ -}}
{{- define "redan.installed" -}}
{{- include "redan.installedObject" (list . "apps/v1" "StatefulSet" (include "redan.setName" .)) -}}
{{- end -}}

{{- /* Fails the rendering if the installed release is too old. Its nodes would refuse the first new one, and its other
pods might lose their settings and their place in the services meanwhile. */ -}}
{{- define "redan.checkVersion" -}}
{{- $version := dig "metadata" "labels" "app.kubernetes.io/version" "" (include "redan.installed" . | fromYaml) -}}
{{- if regexMatch "^0\\.[1-6]\\." (toString $version) -}}
{{- fail (printf "the installed release has version %s, which this chart cannot upgrade pod by pod. Stop all pods for the upgrade, or go through the chart and the image of 0.7.0: see \"Upgrade from an older version\" in the chart's OPERATIONS.md" $version) -}}
{{- end -}}
{{- end -}}

{{- /* Fails the rendering if an upgrade would change the StatefulSet's volumeClaimTemplates. Kubernetes rejects such a
change too, but only after Helm has run the hooks and changed other objects. */ -}}
{{- define "redan.checkVolumes" -}}
{{- with (include "redan.installed" . | fromYaml).spec -}}
{{- $wanted := $.Values.persistence -}}
{{- if ne (not .volumeClaimTemplates) (not $wanted.enabled) -}}
{{- fail "persistence.enabled cannot change in an installed release. Keep it (helm upgrade --reuse-values)" -}}
{{- end -}}
{{- range .volumeClaimTemplates -}}
{{- $size := .spec.resources.requests.storage -}}
{{- if ne (include "redan.bytes" $size) (include "redan.bytes" $wanted.size) -}}
{{- fail (printf "persistence.size is %v in the StatefulSet, where Kubernetes lets no upgrade change it. Keep it, or follow \"Grow the volumes\" in the chart's OPERATIONS.md" $size) -}}
{{- else if ne (.spec.storageClassName | default "") ($wanted.storageClassName | default "") -}}
{{- fail (printf "persistence.storageClassName is %q in the StatefulSet, where Kubernetes lets no upgrade change it. Keep it (helm upgrade --reuse-values)" (.spec.storageClassName | default "")) -}}
{{- else if not (and (deepEqual .spec.accessModes $wanted.accessModes) (deepEqual (.metadata.annotations | default dict) ($wanted.annotations | default dict))) -}}
{{- fail "Kubernetes lets no upgrade change persistence.accessModes or persistence.annotations. Keep them (helm upgrade --reuse-values)" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
