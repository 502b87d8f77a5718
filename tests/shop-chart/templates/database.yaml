apiVersion: v1
kind: Secret
metadata:
  name: db
data:
  # As in most charts of databases: generated once, and then looked up.
  password: {{ dig "data" "password" (randAlphaNum 16 | b64enc) (lookup "v1" "Secret" .Release.Namespace "db") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: db
data:
  max-connections: {{ .Values.maxConnections | quote }}
  {{- with .Values.banner }}
  banner: {{ . }}
  {{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: db
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      serviceAccountName: db
      containers:
        - name: postgres
          image: pintle.local/postgres:1
          command:
            - sh
            - -ec
            - |
              echo "$PGPASSWORD" > /tmp/password
              [ -d /data/db ] || initdb --no-locale -A scram-sha-256 --pwfile /tmp/password -D /data/db
              exec postgres -D /data/db -h '*' -k /tmp -N {{ .Values.maxConnections }}
          env:
            - {name: PGHOST, value: /tmp}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: db, key: password}
          readinessProbe:
            exec:
              command: [psql, -c, select 1]
            periodSeconds: 1
            timeoutSeconds: 30
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
