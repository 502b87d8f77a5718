# From bitnami-labs/sealed-secrets (Apache-2.0), without descriptions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sealedsecrets.bitnami.com}
spec:
  group: bitnami.com
  names: {kind: SealedSecret, listKind: SealedSecretList, plural: sealedsecrets, singular: sealedsecret}
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - {jsonPath: '.status.conditions[0].message', name: Status, type: string}
    - {jsonPath: '.status.conditions[0].status', name: Synced, type: string}
    - {jsonPath: .metadata.creationTimestamp, name: Age, type: date}
    name: v1alpha1
    schema:
      openAPIV3Schema:
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            properties:
              data: {format: byte, type: string}
              encryptedData:
                additionalProperties: {type: string}
                type: object
                x-kubernetes-preserve-unknown-fields: true
              template:
                properties:
                  data:
                    additionalProperties: {type: string}
                    nullable: true
                    type: object
                  immutable: {type: boolean}
                  metadata:
                    nullable: true
                    properties:
                      annotations:
                        additionalProperties: {type: string}
                        type: object
                      finalizers:
                        items: {type: string}
                        type: array
                      labels:
                        additionalProperties: {type: string}
                        type: object
                      name: {type: string}
                      namespace: {type: string}
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  type: {type: string}
                type: object
            required: [encryptedData]
            type: object
          status:
            properties:
              conditions:
                items:
                  properties:
                    lastTransitionTime: {format: date-time, type: string}
                    lastUpdateTime: {format: date-time, type: string}
                    message: {type: string}
                    reason: {type: string}
                    status: {type: string}
                    type: {type: string}
                  required: [status, type]
                  type: object
                type: array
              observedGeneration: {format: int64, type: integer}
            type: object
        required: [spec]
        type: object
    served: true
    storage: true
    subresources:
      status: {}
