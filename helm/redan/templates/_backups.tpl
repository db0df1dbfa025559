{{- /* Returns where backups are stored. Takes .Values.backup or .Values.restore. The result is the S3 URL if one is
set, and otherwise a subfolder of the backup volume, because the volume's root may contain lost+found. */ -}}
{{- define "redan.backupTarget" -}}
{{- if and (not .s3.url) (or .s3.endpoint .s3.region .s3.existingSecret) -}}
{{- fail "s3.endpoint, s3.region and s3.existingSecret need s3.url" -}}
{{- else if and .s3.url .existingClaim -}}
{{- fail "backups are in s3.url or in existingClaim, not in both" -}}
{{- end -}}
{{- .s3.url | default "/backup/redan" | quote -}}
{{- end -}}

{{- /* Renders the environment variables for access to S3. Takes .Values.backup.s3 or .Values.restore.s3. */ -}}
{{- define "redan.s3Env" -}}
{{- with .endpoint }}
- name: AWS_ENDPOINT_URL
  value: {{ . | quote }}
{{- end }}
{{- with .region }}
- name: AWS_REGION
  value: {{ . | quote }}
{{- end }}
{{- if .existingSecret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
- name: {{ . }}
  valueFrom:
    secretKeyRef:
      name: {{ $.existingSecret | quote }}
      key: {{ . }}
{{- end }}
{{- end }}
{{- end -}}

{{- /* Init container that restores a backup into an empty volume. It requires replicaCount=1: in a larger cluster, a
pod that lost its volume would restore the backup and start a second cluster instead of rejoining its peers. */ -}}
{{- define "redan.restoreContainer" -}}
{{- $restore := .Values.restore -}}
{{- if ne (int .Values.replicaCount) 1 -}}
{{- fail "restore needs replicaCount=1: restore one node, upgrade without restore, then add nodes" -}}
{{- else if not .Values.persistence.enabled -}}
{{- fail "restore needs persistence.enabled: the restored data would go with the pod" -}}
{{- else if and $restore.toIndex $restore.toTime -}}
{{- fail "restore: set toIndex or toTime, not both" -}}
{{- else if and (include "redan.isSharded" .) (not $restore.toTime) -}}
{{- fail "restore needs restore.toTime with several shards: each is restored by its own pod, and all to one moment" -}}
{{- end -}}
- name: restore
  command: [redan, restore]
  args:
    - {{ include "redan.backupTarget" $restore }}
    - --data-dir
    - /data
    - --name={{ include "redan.setName" . }}-0
    - --if-empty
    {{- if include "redan.isSharded" . }}
    - --shard={{ .Shard }}
    - --restore-id={{ .Release.Namespace }}/{{ .Release.Name }}
    {{- end }}
    {{- with $restore.toIndex }}
    - --to-index={{ int64 . }}
    {{- end }}
    {{- with $restore.toTime }}
    - {{ printf "--to-time=%s" . | quote }}
    {{- end }}
  {{- with include "redan.s3Env" $restore.s3 }}
  env:
    {{- trim . | nindent 4 }}
  {{- end }}
  resources:
    {{- include "redan.nodeResources" . | nindent 4 }}
  volumeMounts:
    - name: data
      mountPath: /data
    {{- if $restore.existingClaim }}
    - name: backup
      mountPath: /backup
      readOnly: true
    {{- end }}
{{- end -}}
