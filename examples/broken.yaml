# Three workloads that do not work, each for a different reason:
#   kubectl apply -f examples/broken.yaml
#   pintle why deployment/checkout
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout}
spec:
  replicas: 2
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      containers:
        - name: app
          image: pintle.local/busybox:1
          command: [sh, -c, "echo starting; wget -qO- http://payments.default.svc.cluster.local./ready"]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reports}
spec:
  selector: {matchLabels: {app: reports}}
  template:
    metadata: {labels: {app: reports}}
    spec:
      containers:
        - name: app
          image: pintle.local/busybox:1
          command: [sleep, "100000"]
          resources: {requests: {memory: 4Ti}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: mailer}
spec:
  selector: {matchLabels: {app: mailer}}
  template:
    metadata: {labels: {app: mailer}}
    spec:
      containers:
        - name: app
          image: pintle.local/busybox:1
          command: [sleep, "100000"]
          envFrom: [{secretRef: {name: smtp}}]
