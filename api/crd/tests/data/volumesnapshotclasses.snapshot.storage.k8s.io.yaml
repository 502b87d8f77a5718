# From kubernetes-csi/external-snapshotter (Apache-2.0), without descriptions.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumesnapshotclasses.snapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: 'https://github.com/kubernetes-csi/external-snapshotter/pull/419'}
spec:
  group: snapshot.storage.k8s.io
  names: {kind: VolumeSnapshotClass, listKind: VolumeSnapshotClassList, plural: volumesnapshotclasses, singular: volumesnapshotclass}
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - {jsonPath: .driver, name: Driver, type: string}
    - {jsonPath: .deletionPolicy, name: DeletionPolicy, type: string}
    - {jsonPath: .metadata.creationTimestamp, name: Age, type: date}
    name: v1
    schema:
      openAPIV3Schema:
        properties:
          apiVersion: {type: string}
          deletionPolicy:
            enum: [Delete, Retain]
            type: string
          driver: {type: string}
          kind: {type: string}
          parameters:
            additionalProperties: {type: string}
            type: object
        required: [deletionPolicy, driver]
        type: object
    served: true
    storage: false
    subresources: {}
  - additionalPrinterColumns:
    - {jsonPath: .driver, name: Driver, type: string}
    - {jsonPath: .deletionPolicy, name: DeletionPolicy, type: string}
    - {jsonPath: .metadata.creationTimestamp, name: Age, type: date}
    name: v1beta1
    schema:
      openAPIV3Schema:
        properties:
          apiVersion: {type: string}
          deletionPolicy:
            enum: [Delete, Retain]
            type: string
          driver: {type: string}
          kind: {type: string}
          parameters:
            additionalProperties: {type: string}
            type: object
        required: [deletionPolicy, driver]
        type: object
    served: true
    storage: true
    subresources: {}
