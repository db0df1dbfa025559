{{- include "redan.addDefaults" . -}}
{{- $tls := include "redan.clientTlsSecret" . -}}
{{- $plain := not .Values.clientTls.only -}}
{{- $names := concat ($plain | ternary (list "respPort" "grpcPort" "clusterPort") list) (empty $tls | ternary list (list "respTlsPort" "grpcTlsPort" "clusterTlsPort")) -}}
{{- $taken := dict -}}
{{- range $name := $names -}}
{{- $port := get $.Values.service $name | toString -}}
{{- with get $taken $port }}{{ fail (printf "service.%s and service.%s are both %s. Set one of them to another port" . $name $port) }}{{ end -}}
{{- $_ := set $taken $port $name -}}
{{- end -}}
# For clients: every node that is ready. Each of them serves every command.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "redan.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "client") | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "redan.allNodes" . | nindent 4 }}
  ports:
    {{- if $plain }}
    - name: resp
      port: {{ .Values.service.respPort }}
      targetPort: resp
      protocol: TCP
    - name: cluster
      port: {{ .Values.service.clusterPort }}
      targetPort: cluster
      protocol: TCP
    - name: grpc-client
      port: {{ .Values.service.grpcPort }}
      targetPort: grpc-client
      appProtocol: kubernetes.io/h2c
      protocol: TCP
    {{- end }}
    {{- if $tls }}
    - name: resp-tls
      port: {{ .Values.service.respTlsPort }}
      targetPort: resp-tls
      protocol: TCP
    - name: cluster-tls
      port: {{ .Values.service.clusterTlsPort }}
      targetPort: cluster-tls
      protocol: TCP
    - name: grpc-tls
      port: {{ .Values.service.grpcTlsPort }}
      targetPort: grpc-tls
      protocol: TCP
    {{- end }}
---
# Gives each node a DNS name. It includes unready pods, because a node must reach its peers to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "redan.peers" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "peers") | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "redan.allNodes" . | nindent 4 }}
  ports:
    - name: grpc-peer
      port: 7401
      targetPort: grpc-peer
      appProtocol: kubernetes.io/h2c
      protocol: TCP
    {{- if $plain }}
    - name: resp
      port: 6379
      targetPort: resp
      protocol: TCP
    - name: cluster
      port: 6390
      targetPort: cluster
      protocol: TCP
    - name: grpc-client
      port: 7400
      targetPort: grpc-client
      appProtocol: kubernetes.io/h2c
      protocol: TCP
    - name: http-admin
      port: 7402
      targetPort: http-admin
      appProtocol: http
      protocol: TCP
    {{- end }}
    {{- if $tls }}
    - name: resp-tls
      port: 6380
      targetPort: resp-tls
      protocol: TCP
    - name: cluster-tls
      port: 6391
      targetPort: cluster-tls
      protocol: TCP
    - name: grpc-tls
      port: 7443
      targetPort: grpc-tls
      protocol: TCP
    - name: https-admin
      port: 7444
      targetPort: https-admin
      appProtocol: https
      protocol: TCP
    {{- end }}
---
# For the console and the HTTP API. It stays inside the cluster whatever service.type is. While no node is ready, the
# console is still reached by the service above.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "redan.admin" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redan.labels" (list . "admin") | nindent 4 }}
spec:
  # The console's graphs and client lists are per node, so each browser stays with one node.
  sessionAffinity: ClientIP
  selector:
    {{- include "redan.allNodes" . | nindent 4 }}
  ports:
    {{- if $plain }}
    - name: http-admin
      port: 7402
      targetPort: http-admin
      appProtocol: http
      protocol: TCP
    {{- end }}
    {{- if $tls }}
    - name: https-admin
      port: 7444
      targetPort: https-admin
      appProtocol: https
      protocol: TCP
    {{- end }}
