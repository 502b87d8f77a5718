# The pod that extreme_pods.rs varies. A string that starts with a digit is a quantity.
apiVersion: v1
kind: Pod
metadata: {namespace: ns, name: p, annotations: {a: b}}
spec:
  securityContext: {runAsUser: 1, fsGroup: 1}
  serviceAccountName: default
  overhead: {cpu: 1m, memory: 1Mi}
  resources: {limits: {cpu: "4", memory: 4Gi}}
  initContainers:
  - {name: first, image: i, resources: {limits: {cpu: "1", memory: 1Mi, example.com/gpu: "2"}}}
  - {name: sidecar, image: i, restartPolicy: Always, resources: {limits: {cpu: "1", memory: 1Mi, example.com/gpu: "1"}}}
  - {name: second, image: i, resources: {limits: {cpu: "1", memory: 1Mi, example.com/gpu: "2"}}}
  containers:
  - name: app
    image: i
    resources:
      requests: {cpu: 1m, memory: 1Mi}
      limits: {cpu: "1", memory: 1Gi, hugepages-2Mi: 2Mi, example.com/gpu: "1"}
    volumeMounts: [{name: config, mountPath: /config}, {name: projected, mountPath: /config/inner}]
  volumes:
  - {name: config, configMap: {name: c, defaultMode: 420, items: [{key: k, path: file, mode: 256}]}}
  - name: projected
    projected:
      defaultMode: 420
      sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - secret: {name: s}
      - downwardAPI:
          items:
          - {path: annotations, fieldRef: {fieldPath: metadata.annotations}}
          - {path: cpu, resourceFieldRef: {containerName: app, resource: limits.cpu, divisor: 1m}}
          - {path: memory, resourceFieldRef: {containerName: app, resource: limits.memory, divisor: "1"}}
