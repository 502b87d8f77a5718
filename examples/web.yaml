# Four web servers behind one Service. Each responds with its own name, which shows the load balancing:
#   kubectl apply -f examples/web.yaml
#   kubectl rollout status deployment/web
#   kubectl exec deploy/web -- wget -qO- http://web
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {app: web}
spec:
  replicas: 4
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
        - name: httpd
          image: pintle.local/busybox:1
          command: [sh, -c, "hostname > /www/index.html; trap 'exit 0' TERM; httpd -f -v -p 80 -h /www & wait"]
          ports:
            - {name: http, containerPort: 80}
          env:
            - {name: VERSION, value: "1"}
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
          resources:
            requests: {cpu: 10m, memory: 8Mi}
            limits: {memory: 32Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: web
  labels: {app: web}
spec:
  selector: {app: web}
  ports:
    - {name: http, port: 80, targetPort: http}
