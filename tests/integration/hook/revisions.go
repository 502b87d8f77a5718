package hook

import (
	"encoding/json"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/kubernetes/pkg/controller/history"
	"k8s.io/utils/ptr"
)

// RevisionHash predicts the hash of a DaemonSet's revision. Upstream hashes a dump of the Go struct there.
// pintle hashes the revision's data, as both do for a StatefulSet.
func RevisionHash(template *corev1.PodTemplateSpec, collisions *int32) string {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(template)
	must(err)
	fields["$patch"] = "replace"
	data, err := json.Marshal(map[string]any{"spec": map[string]any{"template": fields}})
	must(err)
	revision := &appsv1.ControllerRevision{Data: runtime.RawExtension{Raw: data}}
	return history.HashControllerRevision(revision, ptr.To(ptr.Deref(collisions, 0)))
}
