// Objects as an API server would store them, and upstream's scheduler on a fake client that holds them.
//
// Always holds: objects are defaulted by upstream's code, and pods, nodes, volumes and claims pass its validation.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/client-go/kubernetes/fake"
	clientscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/events"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	podutil "k8s.io/kubernetes/pkg/api/pod"
	_ "k8s.io/kubernetes/pkg/apis/apps/install"
	"k8s.io/kubernetes/pkg/apis/core"
	_ "k8s.io/kubernetes/pkg/apis/core/install"
	"k8s.io/kubernetes/pkg/apis/core/validation"
	_ "k8s.io/kubernetes/pkg/apis/storage/install"
	"k8s.io/kubernetes/pkg/scheduler"
)

// Objects are written as their JSON reads.
type (
	m = map[string]any
	l = []any
)

const (
	hostKey   = v1.LabelHostname
	zoneKey   = v1.LabelTopologyZone
	regionKey = v1.LabelTopologyRegion
	required  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferred = "preferredDuringSchedulingIgnoredDuringExecution"
)

// apiVersions has the kinds that are not in `v1`.
var apiVersions = map[string]string{
	"ReplicaSet":          "apps/v1",
	"StatefulSet":         "apps/v1",
	"PodDisruptionBudget": "policy/v1",
	"PodGroup":            "scheduling.k8s.io/v1beta1",
	"StorageClass":        "storage.k8s.io/v1",
	"CSINode":             "storage.k8s.io/v1",
	"CSIDriver":           "storage.k8s.io/v1",
	"CSIStorageCapacity":  "storage.k8s.io/v1",
	"VolumeAttachment":    "storage.k8s.io/v1",
}

var strict = serializer.NewCodecFactory(clientscheme.Scheme, serializer.EnableStrict).UniversalDeserializer()

// meta is the metadata of an object. The uid is the name, so names differ among namespaces too.
func meta(namespace, name string) m {
	return m{"namespace": namespace, "name": name, "uid": name, "resourceVersion": "2", "creationTimestamp": moment(0)}
}

// moment is a time in the past, which does not depend on the clock.
func moment(second int) string {
	return time.Unix(1_700_000_000+int64(second), 0).UTC().Format(time.RFC3339)
}

// stored makes an object of a kind from its metadata and its other fields.
func stored(kind string, metadata, fields m) runtime.Object {
	whole := m{"apiVersion": "v1", "kind": kind, "metadata": metadata}
	if version, ok := apiVersions[kind]; ok {
		whole["apiVersion"] = version
	}
	for name, value := range fields {
		whole[name] = value
	}
	text := must(json.Marshal(whole))
	object, _, err := strict.Decode(text, nil, nil)
	if err == nil {
		legacyscheme.Scheme.Default(object)
		err = faults(object).ToAggregate()
	}
	if err != nil {
		check(fmt.Errorf("%s: %w", text, err))
	}
	return object
}

func faults(object runtime.Object) field.ErrorList {
	switch object.(type) {
	case *v1.Pod:
		pod := internal[core.Pod](object)
		options := podutil.GetValidationOptionsFromPodSpecAndMeta(&pod.Spec, nil, &pod.ObjectMeta, nil)
		options.ResourceIsPod = true
		return validation.ValidatePodCreate(pod, options)
	case *v1.Node:
		return validation.ValidateNode(internal[core.Node](object))
	case *v1.PersistentVolume:
		volume := internal[core.PersistentVolume](object)
		return validation.ValidatePersistentVolume(volume, validation.ValidationOptionsForPersistentVolume(volume, nil))
	case *v1.PersistentVolumeClaim:
		claim := internal[core.PersistentVolumeClaim](object)
		return validation.ValidatePersistentVolumeClaim(claim, validation.ValidationOptionsForPersistentVolumeClaimCreate())
	}
	return nil
}

func internal[T any](object runtime.Object) *T {
	converted := new(T)
	check(legacyscheme.Scheme.Convert(object, converted, nil))
	return converted
}

// start makes a scheduler that knows all that the client holds. It schedules nothing before Run, and discards its events.
func start(ctx context.Context, client *fake.Clientset, options ...scheduler.Option) *scheduler.Scheduler {
	informers := scheduler.NewInformerFactory(client, 0, nil)
	recorder := func(string) events.EventRecorderLogger { return &events.FakeRecorder{} }
	sched := must(scheduler.New(ctx, client, informers, nil, recorder, options...))
	informers.Start(ctx.Done())
	check(informers.WaitForCacheSyncWithContext(ctx).AsError())
	// Upstream looks ten times a second whether its handlers have caught up, which would be most of a case's time.
	for {
		brief, cancel := context.WithTimeout(ctx, time.Millisecond)
		err := sched.WaitForHandlersSync(brief)
		cancel()
		if err == nil {
			return sched
		}
	}
}
