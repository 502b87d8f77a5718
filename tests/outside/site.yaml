# A site of nginx and PostgreSQL. `/` is rendered from the database when a pod starts; `/partner` calls an outside service.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
        - name: postgres
          image: registry.outside.test/postgres:1
          command:
            - sh
            - -ec
            - |
              if [ ! -d /data/db ]; then
                initdb --no-locale --no-sync -D /data/db
                echo "create table pages as select 'hello from PostgreSQL' as body" | postgres --single -D /data/db postgres
                echo 'host all all all trust' >> /data/db/pg_hba.conf
              fi
              exec postgres -D /data/db -h '*' -k /tmp
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1, timeoutSeconds: 10}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 200Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data:
  nginx.conf: |
    user nobody nogroup;
    events {}
    http {
      access_log off;
      server {
        listen 80;
        root /pages;
        location /partner { proxy_pass http://partner.outside.test; }
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  replicas: 2
  # Under emulation, the database takes over ten minutes to start.
  progressDeadlineSeconds: 1800
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      initContainers:
        - name: render
          image: registry.outside.test/postgres:1
          command: [sh, -c, "until psql -h db -XAtc 'select body from pages' > /pages/index.html; do sleep 3; done"]
          env: [{name: PGCONNECT_TIMEOUT, value: "5"}]
          volumeMounts: [{name: pages, mountPath: /pages}]
      containers:
        - name: nginx
          image: registry.outside.test/nginx:1
          readinessProbe: {httpGet: {port: 80}, periodSeconds: 1, timeoutSeconds: 10}
          volumeMounts: [{name: pages, mountPath: /pages}, {name: config, mountPath: /etc/nginx}]
      volumes: [{name: pages, emptyDir: {}}, {name: config, configMap: {name: site}}]
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: site}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  tls: [{hosts: [site.outside.test], secretName: site-tls}]
  rules:
    - host: site.outside.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}]
