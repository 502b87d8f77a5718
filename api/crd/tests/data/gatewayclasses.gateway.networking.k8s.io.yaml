# From kubernetes-sigs/gateway-api (Apache-2.0), without descriptions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gatewayclasses.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: 'https://github.com/kubernetes-sigs/gateway-api/pull/4530'}
spec:
  group: gateway.networking.k8s.io
  names:
    categories: [gateway-api]
    kind: GatewayClass
    listKind: GatewayClassList
    plural: gatewayclasses
    shortNames: [gc]
    singular: gatewayclass
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - {jsonPath: .spec.controllerName, name: Controller, type: string}
    - {jsonPath: '.status.conditions[?(@.type=="Accepted")].status', name: Accepted, type: string}
    - {jsonPath: .metadata.creationTimestamp, name: Age, type: date}
    - {jsonPath: .spec.description, name: Description, priority: 1, type: string}
    name: v1
    schema:
      openAPIV3Schema:
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            properties:
              controllerName:
                maxLength: 253
                minLength: 1
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$
                type: string
                x-kubernetes-validations:
                - {message: field is immutable, rule: self == oldSelf}
              description: {maxLength: 64, type: string}
              parametersRef:
                properties:
                  group: {maxLength: 253, pattern: '^$|^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$', type: string}
                  kind: {maxLength: 63, minLength: 1, pattern: '^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$', type: string}
                  name: {maxLength: 253, minLength: 1, type: string}
                  namespace: {maxLength: 63, minLength: 1, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$', type: string}
                required: [group, kind, name]
                type: object
            required: [controllerName]
            type: object
          status:
            default:
              conditions:
              - {lastTransitionTime: '1970-01-01T00:00:00Z', message: Waiting for controller, reason: Pending, status: Unknown, type: Accepted}
            properties:
              conditions:
                default:
                - {lastTransitionTime: '1970-01-01T00:00:00Z', message: Waiting for controller, reason: Pending, status: Unknown, type: Accepted}
                items:
                  properties:
                    lastTransitionTime: {format: date-time, type: string}
                    message: {maxLength: 32768, type: string}
                    observedGeneration: {format: int64, minimum: 0, type: integer}
                    reason: {maxLength: 1024, minLength: 1, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$', type: string}
                    status:
                      enum: ['True', 'False', Unknown]
                      type: string
                    type: {maxLength: 316, pattern: '^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$',
                      type: string}
                  required: [lastTransitionTime, message, reason, status, type]
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys: [type]
                x-kubernetes-list-type: map
              supportedFeatures:
                items:
                  properties:
                    name: {type: string}
                  required: [name]
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys: [name]
                x-kubernetes-list-type: map
            type: object
        required: [spec]
        type: object
    served: true
    storage: true
    subresources:
      status: {}
  - additionalPrinterColumns:
    - {jsonPath: .spec.controllerName, name: Controller, type: string}
    - {jsonPath: '.status.conditions[?(@.type=="Accepted")].status', name: Accepted, type: string}
    - {jsonPath: .metadata.creationTimestamp, name: Age, type: date}
    - {jsonPath: .spec.description, name: Description, priority: 1, type: string}
    name: v1beta1
    schema:
      openAPIV3Schema:
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            properties:
              controllerName:
                maxLength: 253
                minLength: 1
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$
                type: string
                x-kubernetes-validations:
                - {message: field is immutable, rule: self == oldSelf}
              description: {maxLength: 64, type: string}
              parametersRef:
                properties:
                  group: {maxLength: 253, pattern: '^$|^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$', type: string}
                  kind: {maxLength: 63, minLength: 1, pattern: '^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$', type: string}
                  name: {maxLength: 253, minLength: 1, type: string}
                  namespace: {maxLength: 63, minLength: 1, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$', type: string}
                required: [group, kind, name]
                type: object
            required: [controllerName]
            type: object
          status:
            default:
              conditions:
              - {lastTransitionTime: '1970-01-01T00:00:00Z', message: Waiting for controller, reason: Pending, status: Unknown, type: Accepted}
            properties:
              conditions:
                default:
                - {lastTransitionTime: '1970-01-01T00:00:00Z', message: Waiting for controller, reason: Pending, status: Unknown, type: Accepted}
                items:
                  properties:
                    lastTransitionTime: {format: date-time, type: string}
                    message: {maxLength: 32768, type: string}
                    observedGeneration: {format: int64, minimum: 0, type: integer}
                    reason: {maxLength: 1024, minLength: 1, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$', type: string}
                    status:
                      enum: ['True', 'False', Unknown]
                      type: string
                    type: {maxLength: 316, pattern: '^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$',
                      type: string}
                  required: [lastTransitionTime, message, reason, status, type]
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys: [type]
                x-kubernetes-list-type: map
              supportedFeatures:
                items:
                  properties:
                    name: {type: string}
                  required: [name]
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys: [name]
                x-kubernetes-list-type: map
            type: object
        required: [spec]
        type: object
    served: true
    storage: false
    subresources:
      status: {}
